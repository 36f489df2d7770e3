package controlplane

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// maxLocated limits the addresses of one call of Locate, and those that it takes from each node.
const maxLocated = 32

// Locate tells this member where other nodes of its cluster are now. remotes are hosts, with or without the control port. It needs no
// quorum, and the nodes have to prove their identity. It returns a result for each remote. The node keeps the remotes that answer, and
// tries them again whenever it loses its managers.
func (n *Node) Locate(ctx context.Context, remotes []string) ([]*overlaydv1.Location, error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	if len(remotes) == 0 || len(remotes) > maxLocated {
		return nil, invalid("options.remotes", fmt.Sprintf("give the addresses of 1 to %d nodes", maxLocated))
	}
	if err := m.clones.Refusal(); err != nil {
		return nil, err
	}
	var addresses []string
	for _, remote := range remotes {
		address, err := controlAddress(remote, m.self.ControlPort)
		if err != nil {
			return nil, invalid("options.remotes", err.Error())
		}
		addresses = append(addresses, address)
	}
	var out []*overlaydv1.Location
	var answered []string
	for _, a := range peer.AskAll(addresses, func(address string) (string, error) { return m.locate(ctx, address, nil) }) {
		l := &overlaydv1.Location{Remote: a.From, Node: a.Value}
		if a.Err != nil {
			l.Problem = a.Err.Error()
		} else {
			answered = append(answered, a.From)
		}
		out = append(out, l)
	}
	m.sync.Request()
	if len(answered) == 0 {
		return out, nil
	}
	m.file.set(func(l *local) { l.keepRemotes(answered) })
	return out, m.file.save()
}

// controlAddress returns a remote as host:port.
func controlAddress(remote string, usualPort uint16) (string, error) {
	host, port, err := net.SplitHostPort(remote)
	if err != nil {
		host, port = strings.Trim(remote, "[]"), strconv.Itoa(int(usualPort))
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 || host == "" || strings.ContainsAny(host, "/% ") {
		return "", fmt.Errorf("%.60q is not the address of a node: give HOST or HOST:PORT, as in 192.0.2.1", remote)
	}
	return net.JoinHostPort(host, port), nil
}

// locate greets the node at an address, and then the managers that it knows. It returns the node's name. first may be nil.
func (m *member) locate(ctx context.Context, address string, first peer.Errand) (string, error) {
	id, managers, err := m.greet(ctx, "", address, first)
	if err != nil {
		return "", err
	}
	managers = slices.DeleteFunc(managers, func(x peer.Manager) bool { return x.ID == id || x.ID == m.self.ID })
	peer.AskAll(managers[:min(len(managers), maxLocated)], func(x peer.Manager) (string, error) {
		_, _, err := m.greet(ctx, x.ID, x.Address, nil) // that node may know only former addresses too
		return "", err
	})
	return cmp.Or(m.peers.Replica.Node(id).GetName(), id), nil
}

// greet is peer.Client.GreetAfter. It also fetches the state from a manager that the replica lacks, because nothing else would call it.
func (m *member) greet(ctx context.Context, id, address string, first peer.Errand) (string, []peer.Manager, error) {
	other, managers, err := m.peers.GreetAfter(ctx, id, address, first)
	if err != nil {
		return "", nil, err
	}
	newManager := other.Role == statev1.Role_ROLE_MANAGER && !peer.IsManager(m.peers.Replica.Node(other.NodeID))
	if newManager && m.isolated() {
		err = m.sync.Fetch(ctx, m.peers.Manager(peer.Manager{ID: other.NodeID, Address: address}, peer.SyncTimeout), false)
	}
	return other.NodeID, managers, err
}
