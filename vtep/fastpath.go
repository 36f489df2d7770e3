package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/cilium/ebpf"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/vtep/fastpath"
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
	v.features.missing(FeatureFastPath, err)
}

// hookTAP attaches the programs of the TAP of n, which is open and not up. The network forwards without them, too, and a sealed one
// always does: BPF cannot encrypt.
func (v *VTEP) hookTAP(n *network, to *openedTAP) {
	if v.pairs == nil || n.cfg.Sealed || !v.features.on(FeatureFastPath) {
		return
	}
	to.tapID = v.pairs.NewTAPID()
	v.attachTAP(n, to, time.Now())
}

// attachTAP is hookTAP for a TAP that has a number. It reports whether the programs are attached; if not, reconcile tries again.
func (v *VTEP) attachTAP(n *network, to *openedTAP, now time.Time) bool {
	topic := hookTopic(n)
	if err := v.pairs.Attach(n.fast, to.tapID); err != nil {
		if v.neverHooked(err) {
			return false
		}
		to.again.failed(now)
		if v.logOnce(topic, "without") { // whatever the reason is the next time
			v.log.Warn("fast path unavailable for this network; forwarding in userspace, will retry", "network", n.cfg.Name, "error", err)
		}
		return false
	}
	to.again = backoff{}
	if v.logged[topic] != "" {
		delete(v.logged, topic)
		v.log.Info("fast path available for this network", "network", n.cfg.Name)
	}
	return true
}

// neverHooked reports whether err means that programs can be attached nowhere, and then has the feature be missing: tcx came
// with Linux 6.6, and without it the programs load all the same.
func (v *VTEP) neverHooked(err error) bool {
	if !errors.Is(err, ebpf.ErrNotSupported) {
		return false
	}
	v.features.missing(FeatureFastPath, err)
	if v.logOnce("fast path", "without") {
		v.log.Warn("fast path unavailable; forwarding in userspace", "error", err)
	}
	return true
}

// needsHooks reports whether it is time to attach the programs that could not be attached.
func (v *VTEP) needsHooks(n *network, now time.Time) bool {
	to := n.tap.Load()
	return v.pairs != nil && to != nil && to.again.due(now)
}

func hookTopic(n *network) string { return "fast path of " + n.cfg.Name }

// healRelay makes the relay of a sandbox anew if somebody has removed it or set it down, and reports whether it did.
// v.change is held.
func (v *VTEP) healRelay(n *network, now time.Time) (bool, error) {
	to := n.tap.Load()
	if to == nil || !n.fast.RelayBroken() {
		return false, nil
	}
	err := v.pairs.Detach(n.fast)
	return v.attachTAP(n, to, now), err
}

// hookUnderlay gives the fast path our addresses and the routes to the VTEPs. v.change is held.
func (v *VTEP) hookUnderlay() {
	if v.pairs == nil {
		return
	}
	var locals []netip.Addr
	for _, e := range v.endpoints {
		locals = append(locals, e.Local)
	}
	var failed bool
	for index, err := range v.pairs.SetRoutes(locals, v.directWays()) {
		topic := fmt.Sprint("fast path by device ", index)
		if err != nil {
			if v.neverHooked(err) {
				continue
			}
			failed = true
			if v.logOnce(topic, "without") {
				v.log.Warn("fast path unavailable for packets received on this device; will retry", "device", index, "error", err)
			}
			continue
		}
		if v.logged[topic] != "" {
			delete(v.logged, topic)
			v.log.Info("fast path available for packets received on this device", "device", index)
		}
	}
	if failed {
		v.underlayHooksAgain.failed(time.Now())
	} else {
		v.underlayHooksAgain = backoff{}
	}
}

// rehookUnderlay tries again to attach the programs that could not be attached to underlay devices, if it is time.
func (v *VTEP) rehookUnderlay(now time.Time) {
	v.change.Lock()
	defer v.change.Unlock()
	if v.underlayHooksAgain.due(now) {
		v.hookUnderlay()
	}
}

// directWays returns how packets leave that the kernel sends to each VTEP, nil for those to which it may not. It is
// indexed by VTEPID. v.change is held.
func (v *VTEP) directWays() []*fastpath.Way {
	out := make([]*fastpath.Way, len(v.dests))
	for id := range v.dests {
		e := v.dests[id].Endpoint
		if e == nil || id >= len(v.remotes) {
			continue
		}
		to := v.tables.VTEP(fdb.VTEPID(id)).Addr
		if w := v.remotes[id].direct; w != nil && w.Local == e.Local && w.Peer == to {
			next := *w
			next.Sources = e.Ports()
			out[id] = &next
		}
	}
	return out
}

// reportAhead makes the status name the programs of others that keep arriving packets from ours, if any were missed.
func (v *VTEP) reportAhead(missed bool) {
	why := ""
	if missed {
		v.change.Lock()
		defer v.change.Unlock()
		if programs := strings.Join(v.pairs.Ahead(), " and "); programs != "" {
			why = "not for what arrives: a BPF program of others (tcx) is ahead of overlayd's and takes it, at " + programs
			if v.logOnce("programs ahead", why) {
				v.log.Warn("fast path unavailable for arriving packets: another BPF program runs ahead of overlayd's; start its owner after overlayd",
					"programs", programs)
			}
		}
	}
	v.features.suspend(FeatureFastPath, why)
}

// containerOf returns the ID of the container whose interface has the MAC address, or "".
func (n *network) containerOf(v *VTEP, mac addr.MAC) string {
	if a := v.attachedAt(n.cfg.Name, mac); a != nil && !a.Router {
		return a.ID
	}
	return ""
}

// attachedAt returns the attachment whose interface has the MAC address, or nil.
func (v *VTEP) attachedAt(network string, mac addr.MAC) *Attached {
	for _, a := range v.Attachments(network) {
		if a.MAC == mac {
			return &a
		}
	}
	return nil
}
