package directory

import (
	"context"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
)

// These methods make a front the names.Directory of its container. A name that Docker's server knows keeps Docker's answer,
// unless it is that of a service.

func (f *front) zone() (zone, netip.Addr) {
	spec := f.spec.Load()
	return zone{f.servers, spec.network}, spec.address
}

// filterOnly reports whether Docker's server knows all names. It learns those of a Swarm by Docker's gossip, which does not pass NAT.
func (f *front) filterOnly() bool { return f.spec.Load().ofSwarm && !f.servers.replica.HasNAT() }

// dockerKnows reports whether Docker's server may have a name.
func (f *front) dockerKnows(name string) (knows bool) {
	ctx, cancel := context.WithDeadline(context.Background(), f.opened.Add(inventoryTime))
	defer cancel()
	loop.Until(ctx, 10*time.Millisecond, func() (listed bool) {
		knows, listed = f.local.Resolves(f.path, name)
		return listed
	})
	return knows
}

func (f *front) Addresses(_ netip.Addr, name string) ([]netip.Addr, bool) {
	if f.filterOnly() {
		return nil, false
	}
	z, client := f.zone()
	out, service := z.lookup(client, name)
	return out, len(out) > 0 && (service || !f.dockerKnows(name))
}

func (f *front) Owns(_ netip.Addr, name string) bool {
	z, client := f.zone()
	return !f.filterOnly() && z.Owns(client, name) && !f.dockerKnows(name)
}

func (f *front) Name(_, address netip.Addr) (string, bool) {
	z, client := f.zone()
	name, _ := z.Name(client, address)
	return name, name != "" && !f.filterOnly() && !f.dockerKnows(name)
}

func (f *front) Stale(name string, answer []netip.Addr) []netip.Addr {
	z, client := f.zone()
	return z.staleTasks(client, name, answer)
}

// Client is the address under which the container's queries count against its share.
func (f *front) Client() netip.Addr { return f.spec.Load().address }

// DialUpstream connects to Docker's server.
func (f *front) DialUpstream(protocol string) (c net.Conn, err error) {
	f.dialing.Lock()
	defer f.dialing.Unlock()
	dialer := net.Dialer{Timeout: time.Second, Control: setOptions([3]int{unix.SOL_SOCKET, unix.SO_MARK, frontMark})}
	if f.redirect.noZone && protocol == "udp" {
		dialer.LocalAddr = &net.UDPAddr{IP: sourceWithoutZone.AsSlice()}
	}
	err = f.ns.Do(func() error {
		c, err = dialer.Dial(protocol+"4", embedded.String())
		return err
	})
	return c, err
}
