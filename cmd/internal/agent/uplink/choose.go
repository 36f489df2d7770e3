package uplink

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent/advertise"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// Request holds the operator's arguments of init, join or `node update`.
type Request struct {
	Advertise []string     // empty = derive the addresses
	Resolved  []netip.Addr // as for advertise.Candidates
	Remotes   []string     // as for advertise.Candidates
	Underlay  []string     // as for route.ParseAllowed; empty = keep the node's list
	// Nodes are the addresses in a backup, the managers' first. They stand in for Remotes.
	Nodes []netip.Addr
}

// Change is a node's new addresses, with the allowed underlay that follows from them.
type Change struct {
	Addresses []netip.Addr
	Choice    controlplane.Choice
	Warnings  []string // why the addresses will not work

	t      *Tracker
	record record
	before *record
	joins  bool // a host outside a cluster joins one
}

// Choose returns the addresses and the underlay for a request. A node in a cluster keeps its record if the request names neither
// addresses nor an underlay. The caller must call End, and no other Change begins until then.
func (t *Tracker) Choose(on advertise.Host, req Request) (*Change, error) {
	allowed, err := route.ParseAllowed(req.Underlay)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "underlay", "%w", err)
	}
	if len(req.Underlay) > 0 && !t.cfg.Allowed.IsZero() {
		return nil, api.Errorf(api.Refused, "underlay",
			"the configuration file sets underlay.allow to %s: change it there, and restart overlayd",
			strings.Join(t.cfg.Allowed.Words(), ","))
	}
	t.changing.Lock()
	t.mu.Lock()
	defer t.mu.Unlock()
	c := &Change{t: t}
	err = t.refresh()
	c.before = t.record
	if c.before != nil && len(req.Underlay) == 0 {
		allowed = c.before.Allowed
	}
	var refused error
	if err == nil {
		err = inspect(t.cfg.Port(), func(h *host) { refused = c.choose(h, on, req, allowed) })
	}
	err = cmp.Or(err, refused)
	if err != nil {
		t.changing.Unlock()
		return nil, err
	}
	return c, nil
}

func (c *Change) choose(h *host, on advertise.Host, req Request, allowed route.Allowed) (err error) {
	list := allowed
	if !c.t.cfg.Allowed.IsZero() {
		list = c.t.cfg.Allowed
	}
	keep := c.before != nil && len(c.before.Links) > 0 && len(req.Advertise)+len(req.Underlay) == 0
	var within view
	switch {
	case !list.IsZero():
		within = view{scope: listed(h, list), devices: h.devices}
		if err := checkAdvertised(h, within, list, req.Advertise); err != nil {
			return err
		}
	case keep:
		within = view{scope: recorded(h, c.before), record: c.before, devices: h.devices}
	}
	c.joins = c.before == nil && len(req.Remotes) > 0
	if a := nearest(h, req.Nodes); a.IsValid() {
		usual, _ := on.SourceTo(netip.Addr{})
		if src, err := on.SourceTo(a); err == nil && src != usual {
			req.Remotes = []string{a.String()}
		}
	}
	allowedHost := confined{on, func() view { return within }}
	c.Addresses, c.Choice, err = advertise.Candidates(allowedHost, req.Advertise, req.Remotes, req.Resolved...)
	if err != nil {
		return withVRFHint(h, err)
	}
	c.Warnings = vrfWarnings(h, c.Addresses)
	if keep {
		c.record = *c.before
		c.record.Stated, c.record.Missing = nil, nil
		return nil
	}
	c.record = first(h, c.Choice, c.Addresses, c.t.cfg.Configured)
	if c.joins {
		c.record.await(h, c.Choice.Toward)
	} else if len(req.Nodes) > 0 && !nearest(h, req.Nodes).IsValid() {
		c.record.await(h, req.Nodes[0])
	}
	c.record.Allowed = allowed
	if list.IsZero() {
		within = view{scope: recorded(h, &c.record), devices: h.devices}
		c.Addresses = slices.DeleteFunc(c.Addresses, func(a netip.Addr) bool {
			d := h.holding(a)
			return d != nil && !within.allows(d.Name, a)
		})
	}
	return nil
}

// vrfAdvice ends the messages about a VRF. The daemon's sockets and route lookups are in the default VRF.
const vrfAdvice = "overlayd cannot use an underlay inside a VRF: advertise an address outside it, or take the interface out of it"

// vrfWarnings returns a warning for each of the addresses that is inside a VRF.
func vrfWarnings(h *host, addresses []netip.Addr) (warnings []string) {
	for _, a := range addresses {
		d := h.holding(a)
		if vrf := h.vrfOf(d); vrf != nil {
			warnings = append(warnings, fmt.Sprintf("the address %v on %s is in the VRF %s, and %s", a, d.Name, vrf.Name, vrfAdvice))
		}
	}
	return warnings
}

// withVRFHint adds to the error of a host that has found no address of its own that a VRF may hide its uplink.
func withVRFHint(h *host, err error) error {
	d := h.find(func(d *device) bool { return len(d.Addresses) > 0 && h.vrfOf(d) != nil })
	if d == nil {
		return err
	}
	return convert.WithHints(err, fmt.Sprintf("%s is in the VRF %s, and %s", d.Name, h.vrfOf(d).Name, vrfAdvice))
}

// checkAdvertised refuses an advertised address on an interface that the list does not allow.
func checkAdvertised(h *host, within view, list route.Allowed, advertised []string) error {
	for _, text := range advertised {
		a, _ := netip.ParseAddr(text) // Candidates reports errors
		if d := h.holding(a); d != nil && !within.allows(d.Name, a) {
			return api.Errorf(api.Invalid, "underlay",
				"the address %v on %s is outside the allowed underlay (%s): advertise another address, or add %s to the list",
				a, d.Name, strings.Join(list.Words(), ", "), d.Name)
		}
	}
	return nil
}

// Begin saves the allowed underlay. It takes effect at once in a cluster, and otherwise when the node enters one.
func (c *Change) Begin() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	c.t.joining = &c.record
	if err := c.t.refresh(); err != nil {
		return err
	}
	return c.t.save()
}

// End ends the change. Unless keep is set, a node that was in a cluster before gets its previous underlay back.
func (c *Change) End(keep bool) {
	defer c.t.changing.Unlock()
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if c.t.joining == nil {
		return
	}
	c.t.record = c.t.joining
	if !keep && c.before != nil {
		c.t.record = c.before
	}
	c.t.joining = nil
	_ = c.t.refresh()                 // it logs the error, and Run tries again
	if c.joins && c.t.record != nil { // the join has used the present route
		r := *c.t.record
		r.Awaited = netip.Addr{}
		c.t.record = &r
		c.t.health.Set(storeCheck, "", c.t.save())
	}
}

// view decides which addresses of the host a node may use.
type view struct {
	scope   *route.Scope
	record  *record // may be nil
	devices []*device
	nodes   []netip.Addr // the first address of each other node
}

// allows reports whether the node may use an address of an interface. A loopback interface may hold the address of any uplink.
func (v view) allows(name string, a netip.Addr) bool {
	return v.scope.Allows(name, a) || slices.ContainsFunc(v.devices, func(d *device) bool { return d.Name == name && !d.carries() })
}

// confined is a host without the addresses outside the allowed underlay.
type confined struct {
	advertise.Host
	view func() view
}

// Confine returns a view of the host that has only the addresses on the allowed underlay.
func (t *Tracker) Confine(h advertise.Host) advertise.Host {
	return confined{h, func() view {
		t.mu.Lock()
		defer t.mu.Unlock()
		return view{t.scope, t.record, t.devices, t.nodes}
	}}
}

func (c confined) HasAddress(a netip.Addr) (string, bool) {
	name, ok := c.Host.HasAddress(a)
	return name, ok && c.view().allows(name, a)
}

func (c confined) SourceTo(to netip.Addr) (netip.Addr, error) {
	a, err := c.Host.SourceTo(to)
	if v := c.view(); err == nil && v.scope != nil {
		if name, _ := c.Host.HasAddress(a); !v.allows(name, a) {
			return netip.Addr{}, fmt.Errorf("the source address %v on %s is outside the allowed underlay (%s)", a, name, describe(v.scope))
		}
	}
	return a, err
}

// Uplinks implements advertise.Confined.
func (c confined) Uplinks() (addresses []netip.Addr) {
	v := c.view()
	for _, d := range v.devices {
		learned := v.record != nil && v.record.Allowed.IsZero() &&
			slices.ContainsFunc(v.record.Links, func(l link) bool { return l.Name == d.Name && l.Learned })
		for _, p := range d.Addresses {
			if v.scope != nil && d.carries() && !learned && v.scope.Allows(d.Name, p.Addr()) {
				addresses = append(addresses, p.Addr())
			}
		}
	}
	return addresses
}

// Learned implements advertise.Confined.
func (c confined) Learned() []netip.Addr {
	v := c.view()
	if v.record == nil {
		return nil
	}
	return slices.DeleteFunc(v.record.facing(v.nodes), func(a netip.Addr) bool {
		_, has := c.HasAddress(a)
		return !has
	})
}
