package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/link"
)

// These methods change one thing at a time, by the same code as Apply. They serve programs that never call Prune.

// AddNetwork adds a network, as Apply does. Unclaimed lists the interfaces that an earlier process left in its sandbox.
// On an error nothing is left behind, and the error wraps a *ConfigError or *HostError that names the field.
func (v *VTEP) AddNetwork(n Network) error {
	v.change.Lock()
	defer v.change.Unlock()
	j := &job{spec: &NetworkSpec{Network: n}}
	v.lifecycle.add([]*job{j})
	if j.Err != nil {
		return fmt.Errorf("adding network %q: %w", n.Name, j.Err)
	}
	v.guessEndOfRestart(j.n.sandbox != nil && j.n.sandbox.Adopted)
	return nil
}

// changeNetwork calls f with v.change held. The error wraps ErrNoNetwork if there is no such network.
func (v *VTEP) changeNetwork(name string, f func(*network) error) error {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.list.named(name)
	if err != nil {
		return err
	}
	return f(n)
}

// SetPeers sets Network.Peers. The error wraps ErrNoNetwork or a *ConfigError, and then nothing has changed.
func (v *VTEP) SetPeers(name string, peers []netip.Addr) error {
	return v.changeNetwork(name, func(n *network) error {
		defer v.paths.followPeers(name)
		return v.writer.update(n, &NetworkSpec{Network: Network{Name: name, Peers: peers, FloodRate: n.floodRate}, Partial: true})
	})
}

// SetFloodRate sets Network.FloodRate, and the burst to its default. The error wraps ErrNoNetwork or a *ConfigError.
func (v *VTEP) SetFloodRate(name string, rate int) error {
	return v.changeNetwork(name, func(n *network) error { return v.writer.setFloodRate(n, rate) })
}

// SetMapping adds or replaces one of Network.Mappings. m.VTEP need not be a peer yet, but frames from it are accepted only when
// it is. The error wraps ErrNoNetwork or a *ConfigError, and then nothing has changed.
func (v *VTEP) SetMapping(name string, m addr.Mapping) error {
	return v.changeNetwork(name, func(n *network) error { return v.writer.setMapping(n, m) })
}

// RemoveMapping removes a station behind another host. It is not an error if the station is unknown, or attached to this
// host now. The error wraps ErrNoNetwork.
func (v *VTEP) RemoveMapping(name string, mac addr.MAC) error {
	n, err := v.list.named(name)
	if err == nil {
		n.stations.Remove(n.fwd, mac, false)
	}
	return err
}

// applyOne applies attachments and keeps all other interfaces of the network.
func (v *VTEP) applyOne(n *network, force bool, attachments ...Attachment) *job {
	j := &job{n: n, force: force, spec: &NetworkSpec{Attachments: attachments, Keep: n.sandbox.Left()}}
	for _, i := range n.sandbox.All() {
		j.spec.Keep = append(j.spec.Keep, i.ID)
	}
	v.attacher.apply([]*job{j})
	v.guessEndOfRestart(false)
	return j
}

// Attach applies one attachment. An existing interface is repaired at once, in the namespace that a.NetNS now refers
// to. The error wraps ErrNoNetwork, a *ConfigError, or link.ErrNoNamespace. On error no interface is created.
func (v *VTEP) Attach(name string, a Attachment) (got Attached, err error) {
	err = v.changeNetwork(name, func(n *network) error {
		r := v.applyOne(n, true, a).Attachments[0]
		if r.Err == nil {
			got = r.Attached
		}
		return r.Err
	})
	return got, err
}

// Detach removes an interface, and forgets its addresses unless they are mapped to another host by now. An endpoint that is not
// attached is not an error. The error wraps ErrNoNetwork if there is no such network.
func (v *VTEP) Detach(name, id string) error {
	return v.changeNetwork(name, func(n *network) error {
		if n.sandbox == nil {
			return nil
		}
		defer v.applyOne(n, false)
		return v.attacher.detach(n, id)
	})
}

// Publish replaces Attachment.Published of a container. The error wraps ErrNoNetwork or a *ConfigError. On error
// nothing changes.
func (v *VTEP) Publish(name, id string, ports []Published) error {
	return v.changeNetwork(name, func(n *network) error {
		i := n.sandbox.Get(id)
		if i == nil || i.Router {
			return fmt.Errorf("publishing ports of endpoint %q of network %q: %w", id, name,
				&ConfigError{"id", fmt.Errorf("no container %s is attached: attach it first", id)})
		}
		return v.applyOne(n, false, Attachment{
			ID: id, Name: i.Name, NetNS: i.NetNS, Interface: i.Interface, MAC: i.MAC, Addresses: i.Addresses, Gateways: i.Gateways,
			Permit: i.Permit, Handover: i.Handover, Published: ports, PortsHeld: v.egress.PortsHeld(n.cfg.VNI, id),
		}).Attachments[0].PortErr
	})
}

// Unclaimed returns the IDs of the interfaces that an earlier process left in the network's sandbox, and that are neither attached
// nor detached yet. The error wraps ErrNoNetwork.
func (v *VTEP) Unclaimed(name string) (ids []string, err error) {
	err = v.changeNetwork(name, func(n *network) (err error) {
		ids, err = n.unclaimed()
		return err
	})
	return ids, err
}

func (n *network) unclaimed() ([]string, error) {
	if len(n.sandbox.Left()) == 0 {
		return nil, nil
	}
	ids, err := n.sandbox.Endpoints()
	return slices.DeleteFunc(ids, func(id string) bool { return !n.sandbox.IsLeft(id) }), err
}

// Orphans returns the VNIs of leftover sandboxes on this host that belong to no current network.
func (v *VTEP) Orphans() ([]addr.VNI, error) {
	v.change.Lock()
	defer v.change.Unlock()
	return v.sandboxes.Orphans(nil)
}

// RemoveOrphans removes the sandboxes that Orphans lists, except those in keep, with their container interfaces. It
// returns the removed VNIs.
func (v *VTEP) RemoveOrphans(keep []addr.VNI) (removed []addr.VNI, err error) {
	v.change.Lock()
	defer v.change.Unlock()
	defer v.guessEndOfRestart(false)
	return v.sandboxes.RemoveOrphans(keep)
}

// claimTime is how long the NAT rules of an earlier process are kept after the last adoption of a sandbox.
const claimTime = 30 * time.Second

// guessEndOfRestart stands in for Prune. It replaces the NAT rules of an earlier process when all its interfaces are attached
// again or gone, or after claimTime. VTEP.change is held.
func (v *VTEP) guessEndOfRestart(adopted bool) {
	left, err := v.egress.Left()
	if len(left) == 0 && err == nil {
		return
	}
	if v.claim == nil {
		v.claim = time.AfterFunc(claimTime, func() { v.egress.Release(); v.dirty.Notify() })
	} else if adopted {
		v.claim.Reset(claimTime)
	}
	attached := map[string]bool{}
	for _, n := range v.list.all() {
		if g := n.sandbox.Gateway(); g != nil {
			attached[g.Device] = true
			ids, failed := n.unclaimed()
			err = errors.Join(err, failed)
			if len(ids) > 0 {
				return
			}
		}
	}
	if err != nil || slices.ContainsFunc(left, func(device string) bool {
		if attached[device] {
			return false
		}
		_, gone := link.MTU(device)
		return gone == nil
	}) {
		return
	}
	v.egress.Release()
	_ = v.egress.Write() // Problems has the error, and Run retries
}
