package service

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/advertise"
	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// resolveTime limits the lookup of the managers' names.
const resolveTime = 5 * time.Second

// announceTime is how long a new node waits for a manager to advertise an address on its underlay.
const announceTime = 8 * time.Second

// UplinkHost is a host that keeps traffic on the allowed underlay.
type UplinkHost interface {
	Uplinks() *uplink.Tracker
}

// placement is a node's new addresses. begin saves the allowed underlay that follows from them. end must be called, and reverts
// that unless keep is set.
type placement struct {
	addresses []netip.Addr
	choice    controlplane.Choice
	warnings  []string // why the addresses will not work
	begin     func() error
	end       func(keep bool)
}

// place chooses the addresses and the allowed underlay of this node. The request may advertise names.
func (s *Service) place(ctx context.Context, req uplink.Request) (placement, error) {
	expansion, err := advertise.Expand(ctx, net.DefaultResolver, req.Advertise)
	if err != nil {
		return placement{}, err
	}
	req.Advertise, req.Resolved = expansion.Addresses, expansion.Resolved
	p, err := s.placeAddresses(req)
	p.choice.Names = expansion.Names
	return p, err
}

// publishName stores the name of a new member in the state, so that the others find it after a move. It returns warnings.
func (s *Service) publishName(ctx context.Context) []string {
	self, _ := s.cp.Self()
	name := advertise.NameUpdate(s.cp.Tables().Node(self), s.cp.Choice(), s.cp.Tables().Rules())
	if name == nil {
		return nil
	}
	update := &statev1.UpdateNode{Id: self, DnsName: name}
	if _, err := s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: update}}); err != nil {
		return []string{fmt.Sprintf("the other nodes do not know the name %s, so they cannot find this one by it (%s): "+
			"run `overlayctl node update --advertise` with it later", *name, convert.ErrorText(err))}
	}
	return nil
}

// placeAddresses is place for a request without names.
func (s *Service) placeAddresses(req uplink.Request) (p placement, err error) {
	host, able := s.host.(UplinkHost)
	if !able {
		if len(req.Underlay) > 0 {
			return p, api.Errorf(api.Refused, "underlay", "this program cannot limit the underlay: use overlayd")
		}
		p.begin, p.end = func() error { return nil }, func(bool) {}
		p.addresses, p.choice, err = advertise.Candidates(s.host, req.Advertise, req.Remotes, req.Resolved...)
		return p, err
	}
	c, err := host.Uplinks().Choose(s.host, req)
	if err != nil {
		return p, err
	}
	return placement{c.Addresses, c.Choice, c.Warnings, c.Begin, c.End}, nil
}

// candidates returns the addresses that the host's routes suggest for a request, or nil.
func (s *Service) candidates(req uplink.Request) []netip.Addr {
	withoutNames := slices.DeleteFunc(slices.Clone(req.Advertise), func(text string) bool {
		_, err := netip.ParseAddr(text)
		return err != nil
	})
	addresses, _, _ := advertise.Candidates(s.host, withoutNames, req.Remotes) // place reports the error
	return addresses
}

// unreached returns a problem if the allowed underlay of a new node leads to no manager. It waits, because a manager with derived
// addresses adds one on the new node's network.
func (s *Service) unreached(ctx context.Context) (problem string) {
	if host, able := s.host.(UplinkHost); able {
		ctx, cancel := context.WithTimeout(ctx, announceTime)
		defer cancel()
		loop.Until(ctx, announceTime/20, func() bool {
			problem = host.Uplinks().Unreached()
			return problem == ""
		})
	}
	return problem
}

// joinedThrough returns the address that this node joined through, in the form of uplink.Request.Remotes.
func (s *Service) joinedThrough() []string {
	if a := s.cp.Choice().Toward; a.IsValid() {
		return []string{a.String()}
	}
	return nil
}

// setUnderlay replaces the allowed underlay. It needs no manager, because operators use it to end an outage. Derived addresses
// follow in the background.
func (s *Service) setUnderlay(n *statev1.Node, list []string) error {
	if self, _ := s.cp.Self(); n.Id != self {
		return api.Errorf(api.Refused, "underlay", "%s is another host, and only it knows its interfaces: run this there", n.Name)
	}
	was := s.cp.Choice()
	stated := convert.Texts(was.Stated)
	if !was.Derived && len(stated) == 0 { // the first release did not store the choice
		stated = n.Addresses
	}
	p, err := s.placeAddresses(uplink.Request{Advertise: stated, Resolved: was.Resolved, Remotes: s.joinedThrough(), Underlay: list})
	if err != nil {
		return err
	}
	if p.choice.Derived && !was.Derived {
		err = api.Errorf(api.Refused, "underlay",
			"no interface of this host has %s, which it advertises: add --advertise with another address, or with auto",
			strings.Join(stated, " or "))
	} else {
		err = p.begin()
	}
	p.end(err == nil)
	s.agent.SelfChanged.Notify()
	return err
}

// resolved appends a routable address of the first manager that has one, if remotes has only names. A name may lead into a VPN, and
// the node's own address must then come from there and not from the default route.
func (s *Service) resolved(ctx context.Context, remotes []string) []string {
	var names []string
	for _, r := range remotes {
		name, _, err := net.SplitHostPort(r)
		if err != nil {
			name = strings.Trim(r, "[]")
		}
		if _, err := netip.ParseAddr(name); err == nil {
			return remotes
		}
		names = append(names, name)
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	for _, name := range names {
		found, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", name) // the join reports the error
		for _, a := range found {
			if _, err := s.host.SourceTo(a.Unmap()); err == nil && !a.IsLoopback() {
				return append(slices.Clone(remotes), a.Unmap().String())
			}
		}
	}
	return remotes
}
