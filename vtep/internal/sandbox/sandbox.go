package sandbox

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/internal/gateway"
	"github.com/overlayd/overlayd/vtep/link"
)

// The resolver addresses are on the bridge of every sandbox, and are the same on every host. Containers have an on-link
// route to one, so DNS works with or without a gateway. Only IPv6-only containers use the IPv6 address.
var (
	resolver4 = netip.MustParseAddr("169.254.53.53")        // link-local (RFC 3927)
	resolver6 = netip.MustParseAddr("fd2b:7c19:e4a6::5353") // unique local (RFC 4193)
)

// Resolvers returns both resolver addresses.
func Resolvers() []netip.Addr { return []netip.Addr{resolver4, resolver6} }

// ResolverFor returns the resolver address for a container with these addresses.
func ResolverFor(addresses []netip.Prefix) netip.Addr {
	if len(addresses) > 0 && !slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return p.Addr().Unmap().Is4() }) {
		return resolver6
	}
	return resolver4
}

var noRedirect = &health.Check{
	Level:   slog.LevelWarn,
	Message: "cannot route via the network's gateway; containers do not reach the outside until the kernel has the nftables family bridge",
	Name:    "gateway_rules", Loss: true,
	Effect: "containers of this network do not reach the outside",
	Remedy: "use a kernel with CONFIG_NF_TABLES_BRIDGE, or create the network without --gateway",
}

// Config is the fixed part of a sandbox's desired state.
type Config struct {
	Network    string // its name, for messages
	VNI        addr.VNI
	TAP        string
	TxQueueLen int
	Isolate    bool
	FastPath   bool
	GatewayMAC addr.MAC
	Gateways   []netip.Addr
	// Changed is called for each interface that was attached, checked or detached. gone means that the fast path must
	// stop using its port as before.
	Changed func(id string, gone bool)
	// Revoked is called after network policy may have withdrawn a verdict that the fast path has cached.
	Revoked func()
}

// Sandbox is the namespace of one network. A nil *Sandbox has no interfaces.
type Sandbox struct {
	*link.Sandbox
	Adopted bool           // an earlier process left it
	LeftMTU mtu.OverlayMTU // of its bridge then; 0 for a new one
	Rules   *guard.Keeper  // not nil if Guarded
	Filter  *Filter

	host     *Host
	cfg      Config
	observed map[string]observed // by ID; only Host.Watch uses it
	foreign  foreignSettings

	work   sync.Mutex // held while the kernel is changed
	closed bool
	mtu    mtu.OverlayMTU
	gso    int

	mu       sync.RWMutex          // taken after work
	attached map[string]*Interface // written with work held, too
	left     map[string]uint32     // tags of the interfaces that an earlier process left, by ID; the same
	watching *link.Watching        // nil: nothing reports changes; the same
	pending  pending
	checked  time.Time // the last full check
	named    bool      // the sandbox had its name at the last check
	retry    loop.Backoff
}

// Open adopts the sandbox that an earlier process left for the network, or creates it.
func (h *Host) Open(c Config) (_ *Sandbox, err error) {
	s := &Sandbox{host: h, cfg: c, attached: map[string]*Interface{}, retry: loop.Backoff{Min: retryMin, Max: retryMax}}
	s.Filter = &Filter{box: s}
	if h.Unnamed {
		s.Sandbox, err = link.NewUnnamedSandbox(c.VNI, h.Namespace)
	} else {
		s.Sandbox, s.Adopted, err = link.OpenSandbox(c.VNI, h.Namespace)
	}
	if err != nil {
		return nil, err
	}
	if s.Adopted {
		var size int
		s.left, size, err = s.Inventory()
		if err != nil {
			return nil, errors.Join(err, s.Sandbox.Close())
		}
		s.LeftMTU, s.pending.quiet = mtu.OverlayMTU(size), true
		if !s.Guarded() {
			if err := s.Do(guard.Remove); err != nil { // a kernel without nftables has no rules either
				h.Log.Debug("cannot remove the rules at the containers' ports", "network", c.Network, "error", err)
			}
		}
	}
	if s.Guarded() {
		// This is the first nftables socket here, so WatchChanges knows its transactions as those of this process.
		if err := s.Do(func() (err error) { s.Rules, err = guard.Open(); return err }); nft.Unsupported(err) {
			h.NoGuard(err)
		} else if err != nil && s.Adopted {
			return nil, errors.Join(err, s.Sandbox.Close())
		} else if err != nil {
			return nil, errors.Join(err, s.Sandbox.Remove())
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sandboxes == nil {
		h.sandboxes = map[addr.VNI]*Sandbox{}
	}
	h.sandboxes[c.VNI] = s
	return s, nil
}

// Close leaves the sandbox to the next process.
func (s *Sandbox) Close() error { return s.end(s.Sandbox.Close) }

// Remove removes the sandbox with all its interfaces.
func (s *Sandbox) Remove() error { return s.end(s.Sandbox.Remove) }

func (s *Sandbox) end(how func() error) error {
	s.work.Lock()
	defer s.work.Unlock()
	s.closed = true
	s.unwatch()
	s.Filter.close()
	s.host.Health.Set(unenforced, s.cfg.Network, nil)
	s.host.Health.Set(portsBridged, s.cfg.Network, nil, "network", s.cfg.Network)
	if s.Rules != nil {
		_ = s.Rules.Close() // nothing is pending
	}
	s.host.mu.Lock()
	delete(s.host.sandboxes, s.cfg.VNI)
	s.host.mu.Unlock()
	return how()
}

// All returns the attached interfaces, in no order.
func (s *Sandbox) All() []*Interface {
	if s == nil {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.AppendSeq(make([]*Interface, 0, len(s.attached)), maps.Values(s.attached))
}

// Get returns the attached interface with this ID, or nil.
func (s *Sandbox) Get(id string) *Interface {
	if s == nil {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.attached[id]
}

// Find returns an attached interface that matches, or nil.
func (s *Sandbox) Find(match func(*Interface) bool) *Interface {
	if s == nil {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, i := range s.attached {
		if match(i) {
			return i
		}
	}
	return nil
}

// Gateway returns the host's gateway interface, or nil.
func (s *Sandbox) Gateway() *Interface { return s.Find(func(i *Interface) bool { return i.Router }) }

// Left returns the IDs of the interfaces that an earlier process left, and that are neither attached nor detached yet.
func (s *Sandbox) Left() []string {
	if s == nil {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Sorted(maps.Keys(s.left))
}

// IsLeft reports whether Left has the ID.
func (s *Sandbox) IsLeft(id string) bool {
	if s == nil {
		return false
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	_, is := s.left[id]
	return is
}

// Start sets up the bridge and makes the TAP its port. gso is the TAP's gso_max_size; 0 = as it is.
func (s *Sandbox) Start(m mtu.OverlayMTU, gso int) error {
	s.work.Lock()
	defer s.work.Unlock()
	s.mtu, s.gso = m, gso
	_, _, err := s.repairPorts(nil)
	return err
}

// SetMTU is Start for another MTU, which it also gives to all containers.
func (s *Sandbox) SetMTU(m mtu.OverlayMTU, gso int) error {
	s.work.Lock()
	s.mtu, s.gso = m, gso
	all := s.All()
	_, _, err := s.repairPorts(all)
	s.work.Unlock()
	for _, i := range all {
		_, failed := s.checkContainer(i.ID)
		err = errors.Join(err, failed)
	}
	if err != nil {
		s.schedule(func(p *pending) { p.all = true })
	}
	return err
}

// portGSO returns the gso_max_size for devices towards local containers. GRO coalesces incoming packets up to 64 KiB,
// and a lower limit would make the kernel segment them again.
func (s *Sandbox) portGSO() int {
	if s.gso == 0 {
		return 0
	}
	return 65536
}

// repairPorts reconciles the bridge, the TAP and these ports. An isolated bridge has static FDB entries and no
// learning. Unknown unicast therefore goes only to the TAP, and no container can attract another's frames. s.work is
// held.
func (s *Sandbox) repairPorts(ports []*Interface) (repaired []string, missing link.Missing, err error) {
	c, m := &s.cfg, int(s.mtu)
	l := link.Layout{
		Further: map[string][]addr.MAC{},
		Bridge:  link.Bridge{MAC: c.GatewayMAC, MTU: m, Addresses: slices.Clone(c.Gateways)},
		Ports:   []link.Port{{Device: c.TAP, MTU: m, TxQueueLen: c.TxQueueLen, GSOMaxSize: s.gso, Learning: !c.Isolate, Flood: true}},
	}
	if s.host.DNS {
		l.Bridge.Addresses = append(l.Bridge.Addresses, resolver4)
		if s.Find(func(i *Interface) bool { return ResolverFor(i.Addresses) == resolver6 }) != nil {
			l.Bridge.Addresses = append(l.Bridge.Addresses, resolver6)
		}
	}
	for _, i := range ports {
		if s.Filter.blocks(i.ID) {
			continue
		}
		l.Further[i.port] = i.Permit.MACs
		l.Ports = append(l.Ports, link.Port{
			Device: i.port, MTU: m, TxQueueLen: c.TxQueueLen, GSOMaxSize: s.portGSO(), Learning: !c.Isolate, Flood: !c.Isolate, MAC: i.MAC,
		})
	}
	repaired, err = s.Repair(l)
	if errors.As(err, &missing) {
		err = nil
	}
	return repaired, missing, err
}

// Guarded reports whether the ports have guard rules.
func (s *Sandbox) Guarded() bool { return s != nil && s.cfg.Isolate && s.host.Guard() }

// guard writes the guard rules of these ports and removes those of ports that are gone. It reports whether it wrote any. If the
// kernel has no such rules, only frames that leave the host are checked. s.work is held.
func (s *Sandbox) guard(of []*Interface) (written bool, err error) {
	if !s.Guarded() {
		return false, nil
	}
	gateways := []addr.MAC{s.cfg.GatewayMAC}
	if g := s.Gateway(); g != nil {
		gateways = append(gateways, g.MAC)
	}
	var ports []guard.Port
	for _, i := range of {
		p := guard.Port{Device: i.port, MAC: i.MAC, MACs: i.Permit.MACs, Allowed: i.Permit.Addresses, Gateways: gateways}
		for _, a := range i.Addresses {
			p.Addresses = append(p.Addresses, a.Addr())
			if i.Router || i.Permit.Router {
				p.Routes = append(p.Routes, a.Masked())
			}
		}
		if i.Permit.Router && !i.Router {
			p.Routes = append(p.Routes, notRouted...)
		}
		ports = append(ports, p)
	}
	err = s.Do(func() (err error) {
		written, err = s.Rules.Apply(ports)
		return err
	})
	if nft.Unsupported(err) {
		s.host.NoGuard(err)
		s.host.Log.Warn("cannot keep the containers of this host from spoofing each other; traffic between hosts is still checked",
			"network", s.cfg.Network, "error", err)
		return false, nil
	}
	if err != nil {
		err = fmt.Errorf("writing the anti-spoofing rules for containers (--disable port-guard turns them off): %w", err)
	}
	return written, err
}

// guardedWith returns the attached interfaces whose guard rules depend on i, which may be nil. Those of all name the gateway interface.
func (s *Sandbox) guardedWith(i *Interface) []*Interface {
	switch {
	case i != nil && i.Router:
		return s.All()
	case i != nil && s.attached[i.ID] != nil:
		return []*Interface{i}
	}
	return nil
}

// notRouted are sources that no container may forward: addresses that are valid on one link or host only, and the resolver.
var notRouted = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("224.0.0.0/3"), netip.MustParsePrefix("::/8"), netip.MustParsePrefix("ff00::/8"),
	netip.PrefixFrom(resolver6, 128),
}

// BridgeIPs returns the destinations that the configured gateway keeps for itself, or nil if the network has no such gateway.
func (s *Sandbox) BridgeIPs() []netip.Addr {
	if s == nil || len(s.cfg.Gateways) == 0 {
		return nil
	}
	return slices.Concat(s.cfg.Gateways, Resolvers())
}

// redirectGateway hands packets for a configured gateway to the gateway interface, and reports whether it had to write the
// rules. A failure goes to the health tracker, because the network itself works without them. s.work is held.
func (s *Sandbox) redirectGateway() (written bool) {
	if len(s.cfg.Gateways) == 0 {
		return false
	}
	r := gateway.Redirect{Gateway: s.cfg.GatewayMAC, Own: s.BridgeIPs()}
	if g := s.Gateway(); g != nil {
		r.Device, r.Host = g.port, g.MAC
	}
	err := s.Do(func() (err error) {
		written, err = gateway.Apply(r)
		if err != nil && r.Device != "" {
			return fmt.Errorf("network %s: %w", s.cfg.Network, err)
		}
		return nil
	})
	s.host.Health.Set(noRedirect, s.cfg.Network, err, "network", s.cfg.Network)
	return written
}
