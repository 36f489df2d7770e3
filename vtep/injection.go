package vtep

import (
	"net/netip"

	"github.com/overlayd/overlayd/vtep/inject"
	"github.com/overlayd/overlayd/vtep/internal/tables"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// openInjection finds out whether the kernel accepts whole superframes, if the feature is on.
func (v *VTEP) openInjection() {
	if !v.features.on(FeatureTunnelGSO) {
		return
	}
	var err error
	v.injector, err = inject.Open(func(err error) {
		v.features.missing(FeatureTunnelGSO, err)
		v.log.Warn("segmenting superframes in userspace; throughput will be lower", "error", err)
	})
	v.features.missing(FeatureTunnelGSO, err)
}

// setDestinations is peers.Config.Publish.
func (v *VTEP) setDestinations(locals []netip.Addr, dests []underlay.Destination, direct []*tables.Route, devices []int) {
	var limits []int
	for id := range dests {
		if p := dests[id].Whole; p != nil {
			limits = append(append(limits, make([]int, id-len(limits))...), p.MaxDatagram())
		}
	}
	v.sendMu.Lock()
	v.dests, v.uncutLimits = dests, limits
	v.sendMu.Unlock()
	v.hooks.SetRoutes(locals, direct, devices)
}

// takesWhole returns the largest whole superframe for each destination, while the kernel accepts superframes. sendMu is held.
func (v *VTEP) takesWhole() []int {
	if len(v.uncutLimits) == 0 || !v.dests[len(v.uncutLimits)-1].Whole.Device().Usable() {
		return nil
	}
	return v.uncutLimits
}
