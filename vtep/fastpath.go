package vtep

import (
	"errors"

	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

// openFastPath sets up the BPF fast path if it is enabled and the kernel supports it.
func (v *VTEP) openFastPath() {
	if v.cfg.Underlay.Checksum == ChecksumOn {
		v.features.missing(FeatureFastPath, errors.New("its datagrams have no outer UDP checksum, but underlay.checksum requires one"))
	}
	arriveName := tables.ArriveName
	if v.cfg.Transient {
		arriveName = tables.TransientArriveName
	}
	if v.features.on(FeatureFastPath) {
		var err error
		v.fast, err = tables.Open(tables.Config{
			Port: v.cfg.Underlay.Port, Tables: v.tables, Now: v.clock.now, Received: &v.counters.received, Health: v.health, Steer: v.port,
			Revoked: v.workers.noteEpoch, ArriveName: arriveName,
		})
		v.features.missing(FeatureFastPath, err)
	}
	if v.features.on(FeatureTCX) {
		v.features.missing(FeatureTCX, bpf.CheckTCX())
	}
	v.hooks = hooks.New(hooks.Config{
		Tables: v.fast, Classic: !v.features.on(FeatureTCX), Persistent: v.features.on(FeaturePersistentForwarding),
		Disable: func(err error) { v.features.missing(FeatureFastPath, err) },
		Suspend: func(why string) { v.features.suspend(FeatureFastPath, why) },
		Shared:  v.port.Shared, ArriveName: arriveName, Health: v.health, Log: v.log,
	})
}

// StopPredecessor makes sure that the fast path of an earlier process forwards nothing in this one's networks. Run takes them over one
// after the other, and until then that fast path does not see any change. Their traffic takes the slow path meanwhile.
func (v *VTEP) StopPredecessor() { v.hooks.StopPredecessor() }

// addSlowPath completes the status of a network, which has its Counters.
func (v *VTEP) addSlowPath(s *NetworkStatus, n *network) {
	switch {
	case !v.features.on(FeatureFastPath):
		s.SlowPath.ID = slowpath.Disabled
	case n.cfg.Sealed:
		s.SlowPath.ID = slowpath.Encrypted
	case n.fast.Tables == nil:
		s.SlowPath.ID = slowpath.Userspace
	default:
		var attached bool
		s.SlowFrames, attached = n.fast.Tables.SlowFrames()
		if !attached {
			s.SlowPath.ID = slowpath.NotAttached
		} else if port, setting := n.sandbox.ForeignSettings(); port != "" {
			s.SlowPath = slowpath.Reason{ID: slowpath.PortSettings, Device: port, Rule: setting}
		}
		return
	}
	// No program counts for this network, and all its frames have the same reason.
	s.SlowFrames.Out[s.SlowPath.ID] = s.Counters.UnderlayOut.Frames
	s.SlowFrames.In[s.SlowPath.ID] = s.Counters.UnderlayIn.Frames
}
