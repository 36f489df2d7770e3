package vtep

import (
	"errors"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/internal/trains"
	"github.com/overlayd/overlayd/vtep/pairs"
)

// openPairs finds out whether the kernel can forward by itself, if that is wanted.
func (v *VTEP) openPairs() {
	if !v.features.on(FeatureFastPath) {
		return
	}
	if v.cfg.Underlay.Checksum == ChecksumOn {
		v.features.missing(FeatureFastPath, errors.New("its datagrams have no outer UDP checksum, but underlay.checksum requires one"))
		return
	}
	var err error
	v.pairs, err = pairs.Open(pairs.Config{
		Port: v.cfg.Underlay.Port, Tables: v.tables, Now: v.now, Received: &v.received, GRO: v.features.on(FeatureUDPGRO), Log: v.log,
	})
	if v.features.missing(FeatureFastPath, err); err != nil {
		return
	}
	v.trains = &trains.Service{
		Pairs: v.pairs, NetNS: v.netNSOf, Log: v.log,
		GSO:   func() bool { return v.features.on(FeatureUDPGSO) },
		Hurry: func(d time.Duration) { v.hurry.Store(v.now() + int64(d)) },
	}
}

// reportAhead makes the status name the programs of others that keep arriving packets from ours, if any were missed.
func (v *VTEP) reportAhead(missed bool) {
	why := ""
	if missed {
		why = v.hooks.Ahead()
	}
	v.features.suspend(FeatureFastPath, why)
}

// netNSOf is trains.Service.NetNS.
func (v *VTEP) netNSOf(vni addr.VNI, mac addr.MAC) (netns string, found bool) {
	for _, n := range v.all() {
		if n.cfg.VNI != vni {
			continue
		}
		if i := n.sandbox.Find(func(i *sandbox.Interface) bool { return i.MAC == mac }); i != nil {
			return i.NetNS, i.NetNS != ""
		}
		return "", n.sandbox == nil
	}
	return "", false
}

// containerOf returns the ID of the container whose interface has the MAC address, or "".
func (n *network) containerOf(mac addr.MAC) string {
	if i := n.sandbox.Find(func(i *sandbox.Interface) bool { return i.MAC == mac && !i.Router }); i != nil {
		return i.ID
	}
	return ""
}
