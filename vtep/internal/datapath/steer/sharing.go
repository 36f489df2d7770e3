package steer

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
)

var (
	vniClash = &health.Check{
		Level:    slog.LevelWarn,
		Message:  "another VXLAN device on the port uses the VNI of a network",
		Resolved: "the network has its VNI to itself again",
		Name:     "vni_clash",
		Effect: "frames are told apart by their source MAC address, " +
			"so those of a container that this host does not know yet go to the other device",
		Remedy: "create the network again with an unused --vni, or give the other network another VNI",
	}
	cannotShare = &health.Check{
		Level:    slog.LevelWarn,
		Message:  "cannot follow the other VXLAN devices on the port; will retry",
		Resolved: "following the other VXLAN devices on the port again",
		Name:     "port_sharing",
		Effect:   "while the port is shared, frames may go to the wrong receiver and get lost",
		Remedy:   "make sure that the daemon has CAP_NET_ADMIN, free file descriptors and free memory",
	}
)

// AddNetwork registers a VNI as overlayd's.
func (p *Port) AddNetwork(vni addr.VNI, name string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.networks[vni] = name
	if err := p.writeNetwork(vni); err != nil {
		p.health.Set(cannotShare, "", err)
	}
}

// RemoveNetwork undoes AddNetwork.
func (p *Port) RemoveNetwork(vni addr.VNI) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.health.Set(vniClash, p.networks[vni], nil)
	delete(p.networks, vni)
	_ = p.vnis.Delete(uint32(vni)) // it fails only if the key is missing
}

// FindOthers lists the other VXLAN devices on the port. Call it when a host device is added or removed. Other
// namespaces send no notifications, so it reports whether to poll again.
func (p *Port) FindOthers() (again bool) {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.locals) == 0 {
		return false
	}
	all, err := vxlans.List()
	if err == nil {
		p.others = slices.DeleteFunc(vxlans.Others(all, p.number), func(d vxlans.Device) bool {
			return !sharable(d) || !slices.ContainsFunc(p.locals, func(a netip.Addr) bool { return d.Serves(a) })
		})
		for vni := range p.networks {
			err = errors.Join(err, p.writeNetwork(vni))
		}
		var settings [settingsLen / 4]uint32 // this empties the cache, too
		p.shared.Store(len(p.others) > 0)
		if p.Shared() {
			settings[settingShared/4] = 1
		}
		err = errors.Join(err, p.settings.Put(uint32(0), settings))
	}
	p.health.Set(cannotShare, "", err)
	return err != nil || len(p.others) > 0
}

// OtherVNIs returns the sorted VNIs of the devices that FindOthers has found.
func (p *Port) OtherVNIs() []uint32 {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return vxlans.VNIs(p.others)
}

// Shared reports whether FindOthers has found another device.
func (p *Port) Shared() bool { return p != nil && p.shared.Load() }

// writeNetwork writes whether another device has the VNI of a network, and reports that as a problem. p.mu is held.
func (p *Port) writeNetwork(vni addr.VNI) error {
	name, clash, text := p.networks[vni], uint32(0), ""
	if i := slices.IndexFunc(p.others, func(d vxlans.Device) bool { return d.VNI == uint32(vni) }); i >= 0 {
		clash, text = 1, fmt.Sprintf("%s also uses VNI %v on UDP port %d", p.others[i].Owner, vni, p.number)
	}
	p.health.SetText(vniClash, name, text, "network", name)
	if err := p.vnis.Update(uint32(vni), clash, ebpf.UpdateAny); err != nil {
		return fmt.Errorf("writing VNI %v to a BPF map: %w", vni, err)
	}
	return nil
}
