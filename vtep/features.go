package vtep

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/overlayd/overlayd/vtep/tap"
)

// The names of the features that can be turned off, one by one.
const (
	FeatureTAPVNet       = "tap-vnet"            // virtio-net header; without it, the water backend
	FeatureTAPTSO        = "tap-tso"             // TCP superframes at the TAP
	FeatureTAPUSO        = "tap-uso"             // UDP superframes at the TAP
	FeatureTAPMultiqueue = "tap-multiqueue"      // several queues per TAP
	FeatureFairQueues    = "fair-queues"         // flows are spread over several queues per worker
	FeatureUDPGSO        = "udp-gso"             // UDP_SEGMENT
	FeatureUDPGRO        = "udp-gro"             // UDP_GRO
	FeatureUDPBatch      = "udp-batch"           // recvmmsg and sendmmsg with more than one message
	FeatureSourcePorts   = "source-port-entropy" // a pool of source ports
	FeatureGSOMaxSize    = "gso-max-size"        // TCP superframes sized to fit one send
	FeatureTunnelGSO     = "tunnel-gso"          // a part of the fast path; turning it off has no effect
	FeatureBulkPoll      = "bulk-poll"           // workers poll between superframes of a fast flow
	FeaturePrecedence    = "precedence"          // workers get a higher scheduling priority
	FeatureFastPath      = "fast-path"           // BPF programs forward the traffic of known stations
	FeatureTunnelGRO     = "tunnel-gro"          // a kernel VXLAN socket holds the port, for the card's GRO and for sharing
	FeaturePathProbes    = "path-probes"         // probes measure path MTUs and choose peer addresses
	FeaturePortGuard     = "port-guard"          // nftables anti-spoofing rules between containers of one host
	FeatureDNS           = "dns"                 // a DNS server for the containers of each network, at an address of its own

	FeatureTCX                  = "tcx"                   // the programs are attached by tcx; without it, as classic tc filters
	FeaturePersistentForwarding = "persistent-forwarding" // the programs go on forwarding for containers while no daemon runs
	FeatureCoDel                = "codel"                 // a flow with a standing queue in a worker gets ECN marks or drops
	FeatureBulkThrottle         = "bulk-throttle"         // without an idle core, bulk traffic gives way to interactive programs
	FeatureDropTracer           = "drop-tracer"           // the daemon traces the kernel's drops for doctor; the VTEP does not use it
)

// featureTable lists all features and their dependencies.
var featureTable = []struct {
	name  string
	needs []string
}{
	{name: FeatureTAPVNet},
	{FeatureTAPTSO, []string{FeatureTAPVNet}},
	{FeatureTAPUSO, []string{FeatureTAPVNet, FeatureTAPTSO}},
	{FeatureTAPMultiqueue, []string{FeatureTAPVNet}},
	{FeatureFairQueues, []string{FeatureTAPVNet, FeatureTAPMultiqueue}},
	{name: FeatureUDPGSO},
	{name: FeatureUDPGRO},
	{name: FeatureUDPBatch},
	{name: FeatureSourcePorts},
	{FeatureGSOMaxSize, []string{FeatureTAPVNet, FeatureTAPTSO}},
	{FeatureTunnelGSO, []string{FeatureTAPVNet, FeatureTAPTSO, FeatureFastPath}},
	{name: FeatureBulkPoll},
	{name: FeaturePrecedence},
	{FeatureFastPath, []string{FeatureTAPVNet, FeatureTAPTSO}},
	{FeatureTunnelGRO, []string{FeatureFastPath, FeatureSourcePorts}},
	{name: FeaturePathProbes},
	{name: FeaturePortGuard},
	{name: FeatureDNS},
	{FeatureTCX, []string{FeatureFastPath}},
	{FeaturePersistentForwarding, []string{FeatureFastPath}},
	{name: FeatureCoDel},
	{name: FeatureBulkThrottle},
	{name: FeatureDropTracer},
}

// FeatureNames returns the names of all features, in the order in which they are listed.
func FeatureNames() []string {
	var names []string
	for _, f := range featureTable {
		names = append(names, f.name)
	}
	return names
}

// features records which features are off, and why. It is safe for concurrent use, because a feature may turn out to be
// unsupported while the VTEP runs.
type features struct {
	mu  sync.Mutex
	off map[string]string // guarded by mu
	// suspended holds the enabled features that are currently degraded; guarded by mu.
	suspended map[string]string
}

func newFeatures(disable []string) (*features, error) {
	f := &features{off: map[string]string{}, suspended: map[string]string{}}
	for i, name := range disable {
		if !slices.Contains(FeatureNames(), name) {
			return nil, &ConfigError{
				Field: fmt.Sprintf("disable[%d]", i),
				Err:   fmt.Errorf("%q is not a feature: use one of %s", name, strings.Join(FeatureNames(), ", ")),
			}
		}
		f.off[name] = "turned off by the operator"
	}
	f.followNeeds()
	return f, nil
}

// followNeeds turns off the features with a disabled dependency. f.mu is held, or f is new.
func (f *features) followNeeds() {
	for _, row := range featureTable {
		for _, needed := range row.needs {
			if f.off[row.name] == "" && f.off[needed] != "" {
				f.off[row.name] = "needs " + needed
			}
		}
	}
}

func (f *features) on(name string) bool { return f.whyOff(name) == "" }

// whyOff returns why a feature is off, or "".
func (f *features) whyOff(name string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.off[name]
}

// missing turns a feature off if err is not nil. The first reason is kept.
func (f *features) missing(name string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil && f.off[name] == "" {
		f.off[name] = err.Error()
		f.followNeeds()
	}
}

// suspend records why an enabled feature is degraded. An empty reason clears the record.
func (f *features) suspend(name, why string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.suspended[name] = why
}

func (f *features) list() []Feature {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []Feature
	for _, name := range FeatureNames() {
		why := f.off[name]
		on := why == ""
		if on {
			why = f.suspended[name]
		}
		out = append(out, Feature{Name: name, On: on, Reason: why})
	}
	return out
}

// lanes returns how many queues and sockets of each kind one of so many workers reads.
func (f *features) lanes(workers int) int {
	if f.on(FeatureFairQueues) {
		return max(1, min(lanes, tap.MaxQueues/workers))
	}
	return 1
}

// buckets returns how many source ports flows are spread over.
func (f *features) buckets() int {
	if f.on(FeatureSourcePorts) {
		return sourcePorts
	}
	return 1
}
