package controlplane

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// The state has only addresses that a manager had when this node last heard from it. A node that has lost its managers therefore calls
// the remotes that its operator gave, and the names that the managers advertise. It resolves the names each time. Whoever answers has to
// prove its identity.

const (
	// maxRemotes limits the remotes that a node keeps.
	maxRemotes = maxLocated
	// The pause between two searches grows from firstSearch to slowestSearch. The latter bounds the time from a change in DNS to the call.
	firstSearch, slowestSearch = 2 * time.Second, 15 * time.Second
)

// keepRemotes puts hosts, with or without the control port, in front of the known remotes.
func (l *local) keepRemotes(remotes []string) {
	var all []string
	for _, remote := range slices.Concat(remotes, l.Remotes) {
		address, err := controlAddress(remote, DefaultControlPort)
		if err == nil && !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	// Only a name follows its host, so no number of addresses may displace one.
	names := slices.DeleteFunc(slices.Clone(all), isAddress)
	addresses := slices.DeleteFunc(all, func(remote string) bool { return !isAddress(remote) })
	all = append(names, addresses...)
	l.Remotes = all[:min(len(all), maxRemotes)]
}

func isAddress(remote string) bool {
	host, _, _ := net.SplitHostPort(remote) // controlAddress has checked it
	_, err := netip.ParseAddr(host)
	return err == nil
}

// lostManagers reports whether no manager answers this node. Gossip alone may take long to tell, so a node behind NAT also goes by its
// connections to the hubs.
func (m *member) lostManagers() bool {
	return m.isolated() || m.peers.BehindNAT() && m.tunnel.Doubtful()
}

// searchManagers calls the remotes while this node has lost its managers, until ctx ends. Searches overlap, so that a call to a former
// address does not delay the next lookup.
func (m *member) searchManagers(ctx context.Context) {
	var searches sync.WaitGroup
	defer searches.Wait()
	backoff := loop.Backoff{Min: firstSearch, Max: slowestSearch, Jitter: true}
	for wait := firstSearch; loop.Sleep(ctx, wait); {
		if !m.lostManagers() {
			backoff.Reset()
			wait = loop.UntilWhole(time.Now(), beaconEvery)
			continue
		}
		for _, remote := range m.remotes() {
			searches.Go(func() {
				name, err := m.locate(wire.WithAllowance(ctx, slowestAllowance), remote, m.catchUp)
				m.log.Debug("looking for the managers", "remote", remote, "peer", name, "error", err)
				if err == nil {
					m.sync.Request()
				}
			})
		}
		wait = backoff.Fail(time.Now())
	}
}

// catchUp fetches the changes from a manager that the search has found. They have its new addresses, and the usual request may still be
// waiting at a former one.
func (m *member) catchUp(ctx context.Context, found identity.Identity, to peer.Target) {
	if found.Role != statev1.Role_ROLE_MANAGER || m.manager.Server() != nil {
		return
	}
	if err := m.sync.Fetch(ctx, to, false); err != nil {
		m.log.Debug("cannot ask the managers for changes", "error", err)
	}
}

// remotes returns the places, as host:port, at which this node looks for lost managers. It leaves out the addresses that all calls to
// the managers try anyway.
func (m *member) remotes() []string {
	all := slices.Clone(m.file.get().Remotes)
	for _, n := range m.peers.Others(m.peers.Newest().Managers()) {
		if remote := namedControl(n); n.DnsName != "" && !slices.Contains(all, remote) {
			all = append(all, remote)
		}
	}
	tried := m.peers.ManagerAddresses()
	return slices.DeleteFunc(all, func(remote string) bool { return slices.Contains(tried, remote) })
}

// likelyName returns the name, as host:port, that most likely leads to a manager: its own, or else the one that the operator gave last.
// The result is empty without a name.
func (m *member) likelyName(manager *statev1.Node) []string {
	if manager.DnsName != "" {
		return []string{namedControl(manager)}
	}
	given := m.file.get().Remotes
	if len(given) == 0 || isAddress(given[0]) {
		return nil
	}
	return []string{given[0]}
}

func namedControl(n *statev1.Node) string {
	return net.JoinHostPort(n.DnsName, strconv.Itoa(int(n.ControlPort)))
}
