package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/vtep/nat"
)

// Published is a port of this host that is forwarded to a container.
type Published struct {
	UDP     bool       `json:"udp,omitempty"`    // or else TCP, unless SCTP is set
	Address netip.Addr `json:"address,omitzero"` // of this host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16     `json:"port"`             // of this host
	ToPort  uint16     `json:"to_port"`          // of the container
	SCTP    bool       `json:"sctp,omitempty"`
	Ranged  bool       `json:"ranged,omitempty"` // it was published as part of a range, and is listed so
}

// hostPortKey is a port of the host, at whichever address.
type hostPortKey struct {
	udp, sctp bool
	port      uint16
}

func (p Published) key() hostPortKey { return hostPortKey{p.UDP, p.SCTP, p.Port} }

// overlap reports whether two addresses of published ports have a destination in common.
func overlap(a, b netip.Addr) bool {
	return a == b || !a.IsValid() || !b.IsValid() || a.Is4() == b.Is4() && (a.IsUnspecified() || b.IsUnspecified())
}

// String returns the port of the host, such as 192.0.2.1:8080/tcp.
func (p Published) String() string {
	text := fmt.Sprint(p.Port)
	if p.Address.IsValid() {
		text = netip.AddrPortFrom(p.Address, p.Port).String()
	}
	switch {
	case p.SCTP:
		return text + "/sctp"
	case p.UDP:
		return text + "/udp"
	}
	return text + "/tcp"
}

// claim is a published port with its endpoint.
type claim struct {
	Published
	network  *network // nil for the endpoint that is being changed
	endpoint *attachment
}

// claims finds conflicts between published ports in constant time: an endpoint may have thousands.
type claims map[hostPortKey][]claim

// claimsBesides returns the published ports of all endpoints but one.
func claimsBesides(id string, networks []*network) claims {
	c := claims{}
	for _, n := range networks {
		for _, a := range n.attached {
			if a.ID == id {
				continue
			}
			for _, p := range a.Published {
				c[p.key()] = append(c[p.key()], claim{p, n, a})
			}
		}
	}
	return c
}

// take adds a port of the endpoint that is being changed and reserves it, unless it conflicts with another.
func (c claims) take(p Published, at *attachment, held *reservations) error {
	switch {
	case p.Port == 0 || p.ToPort == 0:
		return errors.New("0 is not a port: choose one from 1 to 65535")
	case p.SCTP && p.UDP:
		return errors.New("a port has one protocol: set UDP or SCTP")
	case p.SCTP && !nat.TracksSCTP():
		return errors.New("this kernel cannot forward SCTP ports: use one with CONFIG_NF_CT_PROTO_SCTP")
	}
	for _, other := range c[p.key()] {
		switch {
		case !overlap(p.Address, other.Address):
		case other.network != nil:
			return fmt.Errorf("%v leads to endpoint %s of network %s: choose another port, or take that one away there",
				p, cmp.Or(other.endpoint.Name, other.endpoint.ID), other.network.cfg.Name)
		case p.ToPort != other.ToPort || p.Address == other.Address: // 8080:80 and [::]:8080:80 overlap, but agree
			return fmt.Errorf("%v leads to port %d there already: unpublish %v first, or choose another port", p, other.ToPort, other.Port)
		}
	}
	for _, r := range p.reservations(at) {
		if err := held.take(r); err != nil {
			return err
		}
	}
	c[p.key()] = append(c[p.key()], claim{Published: p})
	return nil
}

// Publish replaces the ports of this host that lead to a container. The error wraps ErrNoNetwork or a *ConfigError, and then all is as
// it was.
func (v *VTEP) Publish(network, id string, ports []Published) error {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.named(network)
	if err != nil {
		return err
	}
	if err := v.publish(n, id, slices.Clone(ports)); err != nil {
		return fmt.Errorf("publishing ports of endpoint %q of network %q: %w", id, network, err)
	}
	return nil
}

func (v *VTEP) publish(n *network, id string, ports []Published) error {
	at := n.attached[id]
	switch {
	case at == nil || at.Router:
		return &ConfigError{"id", fmt.Errorf("no container %s is attached: attach it first", id)}
	case slices.Equal(at.Published, ports):
		return nil
	case len(ports) > 0 && n.hostPort() == nil:
		return &ConfigError{"published", errors.New("the network has no way out, and so none in: give it one")}
	}
	defer v.released(slices.Concat(at.Published, ports), nil)
	c := claimsBesides(id, v.networks)
	for i, p := range ports {
		if err := c.take(p, at, &v.outside.held); err != nil {
			return &ConfigError{fmt.Sprintf("publish[%d]", i), err}
		}
	}
	next := *at
	next.Published = ports
	n.keep(v, &next)
	_, err := v.translate()
	if err != nil {
		n.keep(v, at)
	}
	return err
}

// mostNamed is how many ports that cannot be published are named in the problem of an endpoint.
const mostNamed = 3

// publishLeft publishes what a container had published, as far as nobody has taken it since.
func (v *VTEP) publishLeft(at *attachment) {
	wanted := at.Published
	if len(wanted) == 0 {
		return
	}
	at.Published = nil
	note := func(text string) { at.problem = strings.TrimPrefix(at.problem+"; "+text, "; ") }
	c, failed := claimsBesides(at.ID, v.networks), 0
	for _, p := range wanted {
		if err := c.take(p, at, &v.outside.held); err == nil {
			at.Published = append(at.Published, p)
		} else if failed++; failed <= mostNamed {
			note(fmt.Sprintf("%v is not published: %v", p, err))
		}
	}
	if failed > mostNamed {
		note(fmt.Sprintf("%d more ports are not published", failed-mostNamed))
	}
}

// released gives back the reservations that no endpoint needs, after one of them had or wanted the ports before.
func (v *VTEP) released(before, _ []Published) {
	if len(before) == 0 {
		return
	}
	wanted := map[reservation]bool{}
	for _, n := range v.networks {
		for _, a := range n.attached {
			for _, p := range a.Published {
				for _, r := range p.reservations(a) {
					wanted[r] = true
				}
			}
		}
	}
	if err := v.outside.held.keepOnly(wanted); err != nil {
		v.log.Debug("cannot reserve a published port; another program may take it", "error", err)
	}
}
