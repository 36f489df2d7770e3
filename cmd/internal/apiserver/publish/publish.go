package publish

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/portspec"
	"github.com/overlayd/overlayd/vtep"
)

// Add returns the ports of an endpoint with those of specs appended, and for each appended port the index of its spec. A port that it
// chooses is not among others, the ports of all other endpoints. The VTEP finds the conflicts of ports that specs name.
func Add(ports []vtep.Published, specs []string, others []vtep.Published) (all []vtep.Published, origin []int, err error) {
	parsed, count := make([]portspec.Spec, len(specs)), len(ports)
	for i, text := range specs {
		parsed[i], err = portspec.Parse(text)
		if err != nil {
			return nil, nil, api.Errorf(api.Invalid, fmt.Sprintf("publish[%d]", i), "%w", err)
		}
		count += parsed[i].Endpoint.Len()
	}
	if count > portspec.Max {
		return nil, nil, api.Errorf(api.Refused, "publish", "the endpoint would have %d published ports, and may have at most %d: unpublish some", count, portspec.Max)
	}
	all = slices.Grow(slices.Clone(ports), count-len(ports))
	for i, s := range parsed {
		for k := range s.Endpoint.Len() {
			p := vtep.Published{UDP: s.UDP, SCTP: s.SCTP, Address: s.Address, ToPort: s.Endpoint.First + uint16(k), Ranged: s.Endpoint.Len() > 1}
			if !s.Dynamic() {
				p.Port = s.Host.First + uint16(k)
			}
			all, origin = append(all, p), append(origin, i)
		}
	}
	if !slices.ContainsFunc(parsed, portspec.Spec.Dynamic) {
		return all, origin, nil
	}
	free := newChooser(slices.Concat(all, others))
	for k, i := range origin {
		if p := &all[len(ports)+k]; p.Port == 0 {
			if err := free.choose(p, parsed[i].Host); err != nil {
				return nil, nil, api.Errorf(api.Refused, fmt.Sprintf("publish[%d]", i), "%w", err)
			}
		}
	}
	return all, origin, nil
}

// Remove returns the ports of an endpoint without those that specs name. Each spec has to name at least one.
func Remove(ports []vtep.Published, specs []string) ([]vtep.Published, error) {
	left := map[hostPort][]int{} // indexes in ports
	for i, p := range ports {
		left[keyOf(p)] = append(left[keyOf(p)], i)
	}
	ports = slices.Clone(ports)
	for i, text := range specs {
		field := fmt.Sprintf("unpublish[%d]", i)
		s, err := portspec.ParseHost(text)
		if err != nil {
			return nil, api.Errorf(api.Invalid, field, "%w", err)
		}
		found := false
		remove := func(address netip.Addr) {
			for k := range uint16(s.Host.Len()) {
				to := s.Endpoint.First
				if s.Endpoint.Len() > 1 {
					to += k
				}
				for _, at := range left[hostPort{s.UDP, s.SCTP, s.Host.First + k}] {
					if p := &ports[at]; p.Port != 0 && p.Address == address && (to == 0 || to == p.ToPort) {
						p.Port, found = 0, true
					}
				}
			}
		}
		remove(s.Address)
		switch {
		case !s.Address.IsValid():
			remove(netip.IPv4Unspecified())
			remove(netip.IPv6Unspecified())
		case s.Address.IsUnspecified() && !found: // e12dd05 stored 0.0.0.0 and :: as no address
			remove(netip.Addr{})
		}
		if !found {
			return nil, api.Errorf(api.NotFound, field, "%s is not published for this endpoint: see `overlayctl endpoint ls`", text)
		}
	}
	return slices.DeleteFunc(ports, func(p vtep.Published) bool { return p.Port == 0 }), nil
}

// List returns ports as the API shows them.
func List(ports []vtep.Published) []string {
	all := make([]api.PublishedPort, len(ports))
	for i, p := range ports {
		all[i] = api.PublishedPort(p)
	}
	return portspec.Format(all)
}

// hostPort is a port of the host, at whichever address.
type hostPort struct {
	udp, sctp bool
	number    uint16
}

func keyOf(p vtep.Published) hostPort { return hostPort{p.UDP, p.SCTP, p.Port} }
