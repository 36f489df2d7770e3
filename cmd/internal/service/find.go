package service

import (
	"cmp"
	"net/netip"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// FindNetwork finds a network by its ID or name, which a request has in field.
func FindNetwork(t *state.Replica, field, name string) (*statev1.Network, error) {
	if n := cmp.Or(t.Network(name), t.NetworkByName(name)); n != nil {
		return n, nil
	}
	return nil, api.Errorf(api.NotFound, field, "there is no network %q: see `overlayctl network ls`", name)
}

// FindNode finds a node by its ID or name, which a request has in field.
func FindNode(t *state.Replica, field, name string) (*statev1.Node, error) {
	if n := cmp.Or(t.Node(name), t.NodeByName(name)); n != nil {
		return n, nil
	}
	return nil, api.Errorf(api.NotFound, field, "there is no node %q: see `overlayctl node ls`", name)
}

// Find returns the endpoints that a text may mean: an ID, NAME, NETWORK/NAME or, as containers write it, NAME.NETWORK, or an IP
// address. A name may be a further one, as Docker containers have them.
func (s *Service) Find(text string) []*statev1.Endpoint {
	t := s.cp.Tables()
	if e := t.Endpoint(text); e != nil {
		return []*statev1.Endpoint{e}
	}
	ip, err := netip.ParseAddr(text)
	isIP := err == nil
	network, name, full := strings.Cut(text, "/")
	if !full && !isIP {
		name, network, full = strings.Cut(text, ".")
	}
	var out []*statev1.Endpoint
	for _, n := range t.Networks() {
		switch {
		case isIP:
			if e := t.EndpointByIP(n.Id, ip.Unmap()); e != nil {
				out = append(out, e)
			}
			continue
		case full && n.Name != network && n.Id != network:
			continue
		}
		if e := t.EndpointByName(n.Id, name); e != nil {
			out = append(out, e)
			continue
		}
		for _, id := range s.agent.DNS.Aliases.Find(name) {
			if e := t.Endpoint(id); e.GetNetwork() == n.Id {
				out = append(out, e)
			}
		}
	}
	return out
}

// InVTEP returns the names by which the VTEP of this host knows an endpoint and its network. It is false if the endpoint is not attached here.
func (s *Service) InVTEP(e *statev1.Endpoint) (network, id string, ok bool) {
	return s.agent.InVTEP(e)
}
