package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/link"
)

// AddNetwork adds a network, as New does, whether Run runs or not. If Run runs, the network forwards when AddNetwork
// returns. It takes over the sandbox that an earlier VTEP on this host left for this VNI, with the bridge and the
// containers' interfaces. Unclaimed lists these interfaces until Attach or Detach decides on them. The TAP is always
// new, because a TAP ends with its process.
//
// On an error nothing is left behind. The error wraps a *ConfigError or *HostError that names the field.
func (v *VTEP) AddNetwork(n Network) error {
	v.change.Lock()
	defer v.change.Unlock()
	if err := v.admit(&n); err != nil {
		return fmt.Errorf("adding network %q: %w", n.Name, err)
	}
	if err := v.addNetwork(n, ""); err != nil {
		return fmt.Errorf("adding network %q: %w", n.Name, err)
	}
	v.followAddresses(false) // the peers may use a new address family
	return nil
}

// admit checks a network against the existing ones.
func (v *VTEP) admit(n *Network) error {
	if n.Name == "" {
		return &ConfigError{"name", errors.New("the name is missing")}
	}
	for _, o := range v.networks {
		switch {
		case o.cfg.Name == n.Name:
			return &ConfigError{"name", errors.New("there is a network of this name: remove it first, or choose another")}
		case o.cfg.VNI == n.VNI:
			return &ConfigError{"vni", fmt.Errorf("%v is that of network %s: choose another", n.VNI, o.cfg.Name)}
		case !n.Sandbox && !o.cfg.Sandbox && o.cfg.Device == n.Device:
			return &ConfigError{"device", fmt.Errorf("%v is that of network %s: choose another", n.Device, o.cfg.Name)}
		}
	}
	return n.validate("", v.cfg.Underlay.Addresses, v.peers.Nodes())
}

// addNetwork is AddNetwork for a valid network. at is the prefix of its fields in errors. v.change is held.
func (v *VTEP) addNetwork(c Network, at string) (err error) {
	if c.Sandbox && c.FloodRate == 0 {
		c.FloodRate = v.cfg.FloodRate
	}
	c.setDefaults()
	if c.Sealed {
		if err := seal.Check(); err != nil {
			return &HostError{at + "sealed", fmt.Errorf("this host cannot encrypt, so it cannot take part: %w", err)}
		}
	}
	n, err := v.newNetwork(c)
	if err != nil {
		return &HostError{at + "sandbox", err}
	}
	n.fwd.LocalMAC = stationMAC(c.VNI, v.endpoints[0].Local, machineID())
	if err := v.openPort(n); err != nil {
		return errors.Join(&HostError{at + "device", err}, v.discard(n))
	}
	n.fwd.TAP = n.tap.Load().offload()
	v.list(n)
	if err := v.begin(n, at); err != nil {
		return errors.Join(err, v.withdraw(n), v.discard(n))
	}
	v.markDirty(n)
	return nil
}

// begin makes a listed network forward.
func (v *VTEP) begin(n *network, at string) error {
	if err := v.fillTables(n); err != nil {
		return &HostError{at + "device", err}
	}
	if err := v.applyMTU(n); err != nil {
		return &HostError{at + "mtu", err}
	}
	v.unguard(n)
	if err := v.up(n, at); err != nil {
		return err
	}
	if err := v.onWorkers(func(w *worker) error { return w.serve(n) }); err != nil {
		return err
	}
	return v.tables.AddNetwork(n.fwd)
}

// list publishes a further network.
func (v *VTEP) list(n *network) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.networks = append(slices.Clone(v.networks), n)
	v.names[n.cfg.Name] = n
}

// withdraw removes n from the workers and the listings. When it returns, nobody uses its TAP any more.
func (v *VTEP) withdraw(n *network) error {
	n.unwatch()
	v.tables.RemoveNetwork(n.fwd.VNI)
	err := v.onWorkers(func(w *worker) error { return w.leave(n) })
	networks := slices.DeleteFunc(slices.Clone(v.networks), func(o *network) bool { return o == n })
	v.mu.Lock()
	v.sent += n.fwd.Counters.UnderlayOut.Frames.Load()
	v.networks = networks
	delete(v.names, n.cfg.Name)
	v.mu.Unlock()
	delete(v.logged, watchTopic(n))
	v.peers.RemoveNetwork(n.cfg.Name)
	return err
}

// discard removes the TAP and, unless it was there before, the sandbox of a network that could not be added.
func (v *VTEP) discard(n *network) error {
	err := v.closePort(n)
	switch {
	case n.sandbox == nil:
	case n.adopted:
		err = errors.Join(err, n.sandbox.Close())
	default:
		err = errors.Join(err, n.sandbox.Remove())
	}
	return err
}

// RemoveNetwork removes a network with its TAP, bridge and sandbox, and the interfaces of its containers. Frames that
// wait in the TAP are still sent. The error wraps ErrNoNetwork if there is no such network. After any other error the
// network is gone as far as possible.
func (v *VTEP) RemoveNetwork(name string) error {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.named(name)
	if err != nil {
		return err
	}
	var errs []error
	if n.tap.Load() != nil && !n.lost.Load() {
		// Nothing more comes in, and what is there will be read.
		errs = append(errs, n.in(func() error { return link.SetDown(n.cfg.Device) }))
	}
	errs = append(errs, v.withdraw(n), v.closePort(n))
	if n.sandbox != nil {
		errs = append(errs, n.sandbox.Remove())
	}
	for _, a := range n.attached {
		if a.Router || len(a.Published) > 0 {
			v.withdrawn(a)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing network %q: %w", name, err)
	}
	return nil
}

// named finds a network.
func (v *VTEP) named(name string) (*network, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if n, ok := v.names[name]; ok {
		return n, nil
	}
	return nil, fmt.Errorf("%w: %s", ErrNoNetwork, name)
}

// HasNetwork reports whether there is a network of this name.
func (v *VTEP) HasNetwork(name string) bool {
	_, err := v.named(name)
	return err == nil
}

// all returns the networks, in the order in which they were added. The slice does not change.
func (v *VTEP) all() []*network {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.networks
}

// SetPeers sets the VTEPs of a network. Broadcast, multicast and unknown unicast frames go to each of them, and
// frames are accepted only from them. The MTU follows. The error wraps ErrNoNetwork or a *ConfigError, and then
// nothing has changed.
func (v *VTEP) SetPeers(network string, peers []netip.Addr) error {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.named(network)
	if err != nil {
		return err
	}
	if err := validatePeers("", peers, v.cfg.Underlay.Addresses, v.peers.Nodes()); err != nil {
		return fmt.Errorf("setting the peers of network %q: %w", network, err)
	}
	for i, p := range peers {
		if v.endpoints.At(p) != nil {
			return fmt.Errorf("setting the peers of network %q: %w", network,
				&ConfigError{fmt.Sprintf("peers[%d]", i), fmt.Errorf("%v is this host's own address: list remote hosts only", p)})
		}
	}
	v.setPeers(n, peers)
	v.followAddresses(false)
	v.followMTU(network)
	return nil
}

// setPeers gives the peers their numbers and publishes them. v.change is held.
func (v *VTEP) setPeers(n *network, names []netip.Addr) {
	members := v.peers.SetMembers(peers.Network{Name: n.cfg.Name, Device: n.cfg.Device, Sandbox: n.cfg.Sandbox, Sealed: n.cfg.Sealed, MTU: n.cfg.MTU}, names)
	n.fwd.SetMembers(members)
	v.mu.Lock()
	n.peers, n.members = slices.Clone(names), members
	v.mu.Unlock()
	if n.cfg.Sealed {
		v.keys.Wake()
	}
	v.tablesChanged()
}

// SetFloodRate changes the flood rate of a network while it is in use, and sets the burst to its default. The error
// wraps ErrNoNetwork or a *ConfigError.
func (v *VTEP) SetFloodRate(network string, rate int) error {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.named(network)
	if err != nil {
		return err
	}
	c := Network{Sandbox: n.cfg.Sandbox, FloodRate: cmp.Or(rate, v.cfg.FloodRate)}
	c.setDefaults()
	if rate < 0 || n.fwd.Limit == nil || c.FloodRate == 0 {
		return &ConfigError{"flood_rate", fmt.Errorf("%d frames a second cannot be set for network %q: it began without a limit, or the number is out of range", rate, network)}
	}
	n.fwd.Limit.Set(c.FloodRate, c.FloodBurst)
	return nil
}

// SetMapping sets a station behind another host, in place of an earlier mapping of its MAC. Frames for it go to
// m.VTEP, overlayd answers ARP for its addresses, and on an isolated network nobody else may use them. An address
// belongs to the station that got it last, and the containers of this host are told. m.VTEP need not be a peer yet,
// but frames from it are accepted only when it is. The error wraps ErrNoNetwork or a *ConfigError, and then nothing
// has changed.
func (v *VTEP) SetMapping(network string, m addr.Mapping) error {
	n, err := v.named(network)
	if err != nil {
		return err
	}
	if err := v.checkMapping(n, &m); err != nil {
		return fmt.Errorf("adding %v to network %q: %w", m.MAC, network, err)
	}
	id := v.peers.Add(m.VTEP)
	fresh := newAddresses(n, m.MAC, m.IPs)
	n.stations.Set(n.fwd, m.MAC, id, m.IPs, m.Permit)
	v.tablesChanged()
	v.announce(n, m.MAC, fresh)
	return nil
}

func (v *VTEP) checkMapping(n *network, m *addr.Mapping) error {
	switch {
	case m.MAC.IsMulticast() || m.MAC.IsZero():
		return &ConfigError{"mac", fmt.Errorf("%v is not the address of one station", m.MAC)}
	case len(n.cfg.Gateways) > 0 && m.MAC == gatewayMAC(n.cfg.VNI):
		return &ConfigError{"mac", fmt.Errorf("%v is that of the network's gateway: choose another", m.MAC)}
	case m.VNI != 0 && m.VNI != n.cfg.VNI:
		return &ConfigError{"vni", fmt.Errorf("%v is not that of the network, which is %v", m.VNI, n.cfg.VNI)}
	}
	for i, ip := range m.IPs {
		if slices.Contains(n.cfg.Gateways, ip.Unmap()) {
			return &ConfigError{fmt.Sprintf("ips[%d]", i), fmt.Errorf("%v is that of the network's gateway: choose another", ip)}
		}
	}
	if err := unicast(m.VTEP); err != nil {
		return &ConfigError{"vtep", err}
	}
	v.sendMu.RLock()
	defer v.sendMu.RUnlock()
	if v.endpoints.At(m.VTEP) != nil {
		return &ConfigError{"vtep", fmt.Errorf("%v is this host's own address: attach the station here", m.VTEP)}
	}
	return nil
}

// RemoveMapping removes a station behind another host. It is no error if the station is unknown, or attached to this
// host now. The error wraps ErrNoNetwork.
func (v *VTEP) RemoveMapping(network string, mac addr.MAC) error {
	n, err := v.named(network)
	if err != nil {
		return err
	}
	n.stations.Remove(n.fwd, mac, false)
	return nil
}
