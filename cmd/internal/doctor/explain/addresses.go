package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// addresses are the source and the destination of a packet. An invalid one is left open.
type addresses struct{ src, dst netip.Addr }

// given returns the address in FROM or TO, which may name a network too. It is invalid for a name.
func given(text string) netip.Addr {
	a, err := netip.ParseAddr(text[strings.LastIndexByte(text, '/')+1:])
	if dot := strings.LastIndexByte(text, '.'); err != nil && dot > 0 {
		a, _ = netip.ParseAddr(text[:dot]) // otherwise it is a name
	}
	return a.Unmap()
}

// candidates returns want if ips has it, and otherwise the addresses of its family. An invalid want selects all.
func candidates(ips []string, want netip.Addr) []netip.Addr {
	all := convert.Addrs(ips)
	if slices.Contains(all, want) {
		return []netip.Addr{want}
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return want.IsValid() && a.Is4() != want.Is4() })
}

// among returns the first addresses of one family that two ends have and that fit want.
func (want addresses) among(from, to []string) (addresses, error) {
	for _, dst := range candidates(to, want.dst) {
		for _, src := range candidates(from, want.src) {
			if src.Is4() == dst.Is4() {
				return addresses{src, dst}, nil
			}
		}
	}
	switch a := cmp.Or(want.dst, want.src); {
	case want.src.IsValid() && want.src.Is4() != a.Is4():
		return want, api.Errorf(api.Refused, "to",
			"%v and %v are of different address families: give two IPv4 or two IPv6 addresses, or a name", want.src, want.dst)
	case a.IsValid():
		family := "IPv6"
		if a.Is4() {
			family = "IPv4"
		}
		return want, api.Errorf(api.Refused, "to",
			"%v is an %[2]s address, and the other end has no %[2]s address: they cannot talk to each other by it", a, family)
	}
	return want, api.Errorf(api.Refused, "to", "one has only IPv4 addresses and the other only IPv6: they cannot talk to each other")
}

// serviceAddress returns the address of a service that a client uses. It is invalid if the service has none.
func (want addresses) serviceAddress(client, service []string) netip.Addr {
	a, err := want.among(client, service)
	if err != nil { // the trace reports that
		return cmp.Or(convert.Addrs(service)...)
	}
	return a.dst
}

// references encodes two ends for a request to another node. An endpoint is its ID, or ADDRESS=ID if that node would choose
// another address. An older release then fails, rather than trace another packet.
func references(from, to *statev1.Endpoint, want addresses) (a, b string, err error) {
	usual, err := addresses{}.among(from.Ips, to.Ips)
	chosen, unfit := want.among(from.Ips, to.Ips)
	if err == nil && unfit != nil {
		return "", "", unfit
	}
	encode := func(e *statev1.Endpoint, address netip.Addr, pinned bool) string {
		switch {
		case err != nil: // the trace reports that
			return reference(e)
		case outside(e):
			return address.String()
		case pinned:
			return address.String() + "=" + e.Id
		}
		return e.Id
	}
	otherSources := slices.DeleteFunc(slices.Clone(from.Ips), func(ip string) bool { return ip == want.src.String() })
	several := chosen.src == want.src && len(candidates(otherSources, want.src)) > 0
	return encode(from, chosen.src, several), encode(to, chosen.dst, chosen.dst != usual.dst), nil
}

// reference encodes one end without a choice of address.
func reference(e *statev1.Endpoint) string {
	if outside(e) {
		return e.Ips[0]
	}
	return e.Id
}

// referred decodes one result of references. The endpoint is nil if it is unknown, and the address is invalid if it is left open.
func (x *Explainer) referred(text string) (*statev1.Endpoint, netip.Addr) {
	first, id, pinned := strings.Cut(text, "=")
	a, err := netip.ParseAddr(first)
	switch {
	case err != nil:
		return pods.Endpoint(x.Cluster.Tables(), text), a
	case pinned:
		return pods.Endpoint(x.Cluster.Tables(), id), a
	}
	return &statev1.Endpoint{Ips: []string{text}}, a
}
