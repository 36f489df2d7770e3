package publish

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/text/portspec"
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
		return nil, nil, api.Errorf(api.Refused, "publish",
			"the endpoint would have %d published ports, and may have at most %d: unpublish some", count, portspec.Max)
	}
	all = slices.Grow(slices.Clone(ports), count-len(ports))
	for i, s := range parsed {
		for k := range s.Endpoint.Len() {
			p := vtep.Published{
				UDP:     s.UDP,
				SCTP:    s.SCTP,
				Address: s.Address,
				ToPort:  s.Endpoint.First + uint16(k),
				Ranged:  s.Endpoint.Len() > 1,
			}
			if !s.Dynamic() {
				p.Port = s.Host.First + uint16(k)
			}
			all, origin = append(all, p), append(origin, i)
		}
	}
	if slices.ContainsFunc(parsed, portspec.Spec.Dynamic) {
		free := newChooser(slices.Concat(all, others))
		if err := chooseDynamic(free, all[len(ports):], parsed, origin); err != nil {
			return nil, nil, err
		}
	}
	return all, origin, nil
}

// chooseDynamic gives a free host port to each element of added that has none. added[k] comes from specs[origin[k]].
func chooseDynamic(free *chooser, added []vtep.Published, specs []portspec.Spec, origin []int) error {
	for k, i := range origin {
		if added[k].Port != 0 {
			continue
		}
		if err := free.choose(&added[k], specs[i].Host); err != nil {
			return api.Errorf(api.Refused, fmt.Sprintf("publish[%d]", i), "%w", err)
		}
	}
	return nil
}

// Remove returns the ports of an endpoint without those that specs name. Each spec has to name at least one.
func Remove(ports []vtep.Published, specs []string) ([]vtep.Published, error) {
	r := removal{ports: slices.Clone(ports), byHostPort: map[hostPort][]int{}}
	for i, p := range ports {
		r.byHostPort[keyOf(p)] = append(r.byHostPort[keyOf(p)], i)
	}
	for i, text := range specs {
		field := fmt.Sprintf("unpublish[%d]", i)
		s, err := portspec.ParseHost(text)
		if err != nil {
			return nil, api.Errorf(api.Invalid, field, "%w", err)
		}
		found := r.mark(s)
		if !found {
			return nil, api.Errorf(api.NotFound, field, "%s is not published for this endpoint: see `overlayctl endpoint ls`", text)
		}
	}
	return slices.DeleteFunc(r.ports, func(p vtep.Published) bool { return p.Port == removed }), nil
}

// removed replaces the host port of an entry that Remove will delete. Deleting it at once would shift the indexes.
const removed = 0

// removal holds the ports of an endpoint while Remove marks them.
type removal struct {
	ports      []vtep.Published
	byHostPort map[hostPort][]int // indexes in ports
}

// mark marks the ports that a spec names as removed, and reports whether there were any.
func (r *removal) mark(s portspec.Spec) bool {
	found := r.markAt(s, s.Address)
	if !s.Address.IsValid() { // a spec without an address also names the wildcard address of each family
		found4 := r.markAt(s, netip.IPv4Unspecified())
		found6 := r.markAt(s, netip.IPv6Unspecified())
		return found || found4 || found6
	}
	if !found && s.Address.IsUnspecified() { // e12dd05 stored 0.0.0.0 and :: as no address
		return r.markAt(s, netip.Addr{})
	}
	return found
}

// markAt is like mark, for the ports with exactly this host address.
func (r *removal) markAt(s portspec.Spec, address netip.Addr) (found bool) {
	for k := range uint16(s.Host.Len()) {
		to := s.Endpoint.First
		if s.Endpoint.Len() > 1 {
			to += k
		}
		for _, at := range r.byHostPort[hostPort{s.UDP, s.SCTP, s.Host.First + k}] {
			p := &r.ports[at]
			targetMatches := to == 0 || to == p.ToPort // a spec need not name the container's port
			if p.Port != removed && p.Address == address && targetMatches {
				p.Port = removed
				found = true
			}
		}
	}
	return found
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
