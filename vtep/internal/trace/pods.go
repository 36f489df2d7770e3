package trace

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/overlayd/overlayd/vtep/link"
)

// pod inspects the container that has an address in a block of this host. The caller closes the namespace, unless the container is lost.
func (n Network) pod(a netip.Addr) (ns *link.Namespace, c Container) {
	veth := n.Routed.Veth(a)
	if veth == nil {
		return nil, Container{Lost: &NoPodError{a}}
	}
	c.Veth, c.NetNS = veth.Name, link.NamespacesByID(veth.NetNsID)[veth.NetNsID]
	if c.NetNS == "" {
		return nil, Container{Lost: &NoPodError{a}}
	}
	ns, c.Lost = link.OpenNamespace(c.NetNS)
	if c.Lost != nil {
		return nil, c
	}
	c.Inside, c.Lost = ns.Look(veth.ParentIndex)
	if c.Lost != nil {
		ns.Close()
	}
	c.Attached.MAC, c.Up = c.Inside.MAC, c.Up && veth.Flags&net.FlagUp != 0
	for _, subnet := range n.Routed.Spec().Addresses {
		if subnet.Contains(a) {
			c.Attached.Addresses = []netip.Prefix{netip.PrefixFrom(a, subnet.Bits())}
		}
	}
	return ns, c
}

// NoPodError means that no container has an address in a block of this host.
type NoPodError struct{ Address netip.Addr }

func (e *NoPodError) Error() string {
	return fmt.Sprintf("no pod of this host has the address %v", e.Address)
}
