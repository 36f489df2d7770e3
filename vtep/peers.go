package vtep

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// maxCandidates is how many addresses a node may have: each is probed.
const maxCandidates = 16

// openPeers creates the table of remote VTEPs. The endpoints and the fast path are open.
func (v *VTEP) openPeers() (err error) {
	cfg := peers.Config{
		Tables: v.tables, Start: v.start, Port: v.cfg.Underlay.Port, TTL: v.cfg.Underlay.TTL, Checksum: v.cfg.Underlay.Checksum != ChecksumOff,
		ZeroChecksum: v.fast != nil && v.features.on(FeatureSourcePorts), File: v.cfg.PathsFile,
		Fast: v.fast, FastPath: func() bool { return v.features.on(FeatureFastPath) },
		Publish: v.setDestinations, Health: v.health, Log: v.log,
	}
	if v.features.on(FeaturePathProbes) {
		cfg.Probes = &pathmtu.Config{Rekeyed: v.keys.Unknown, Replayed: v.keys.Replayed, SourcePorts: 1}
		if v.features.on(FeatureSourcePorts) {
			cfg.Probes.SourcePorts = 2 * sourcePorts // encrypted datagrams have their own
		}
	}
	if v.peers, err = peers.New(cfg, v.endpoints); err == nil {
		v.prober = v.peers.Prober
		v.peers.SetScope(v.cfg.Scope)
	}
	return err
}

// setDestinations is peers.Config.Publish.
func (v *VTEP) setDestinations(locals []netip.Addr, dests []underlay.Destination, direct []*tables.Route, devices []int) {
	v.sendMu.Lock()
	v.dests = dests
	v.sendMu.Unlock()
	v.hooks.SetRoutes(locals, direct, devices)
}

// SetNode replaces the candidate addresses of a remote host. A peer without a node is reached at its identifying
// address. Path probes choose among the candidates. Without probes, the VTEP uses the identifying address, or else the
// first candidate of a family that this host has. The error is a *ConfigError. On error nothing changes.
func (v *VTEP) SetNode(n Node) error {
	n.Candidates = slices.Clone(n.Candidates)
	if len(n.Candidates) == 0 {
		n.Candidates = []netip.Addr{n.Address}
	}
	v.change.Lock()
	defer v.change.Unlock()
	if err := v.checkNode(&n); err != nil {
		return fmt.Errorf("setting the addresses of host %v: %w", n.Address, err)
	}
	v.setNode(n)
	return nil
}

func (v *VTEP) checkNode(n *Node) error {
	if err := unicast(n.Address); err != nil {
		return &ConfigError{"address", err}
	}
	if v.endpoints.At(n.Address) != nil {
		return &ConfigError{"address", fmt.Errorf("%v is this host's own address: list remote hosts only", n.Address)}
	}
	if len(n.Candidates) > maxCandidates {
		return &ConfigError{"candidates", fmt.Errorf("%d are listed, but at most %d are probed: remove the unreachable ones", len(n.Candidates), maxCandidates)}
	}
	if err := validateAddresses("candidates", n.Candidates); err != nil {
		return err
	}
	if !slices.Contains(n.Candidates, n.Address) {
		return &ConfigError{"candidates", errors.New("the address that names the host is missing: add it")}
	}
	return nil
}

// RemoveNode removes a host that SetNode has set, if there is one.
func (v *VTEP) RemoveNode(address netip.Addr) {
	v.change.Lock()
	defer v.change.Unlock()
	v.setNode(Node{Address: address})
}

// setNode sets a node, or removes one without candidates. v.change is held.
func (v *VTEP) setNode(n Node) {
	if v.peers.SetNode(n) {
		v.followAddresses(false)
		v.peers.RefreshNode(n.Address)
		v.peers.Resize(v.followMTU)
	}
}

// SetProbeKeys sets the 32-byte keys that authenticate path probes. The first is used for sending, and all are
// accepted. self is the address that identifies this node; the zero Addr = the local address of each path. A new VTEP
// has no keys, so any on-path host can forge replies. If a key is invalid, nothing changes.
func (v *VTEP) SetProbeKeys(keys [][]byte, self netip.Addr) error {
	k, err := probe.NewKeys(keys)
	if err != nil {
		return fmt.Errorf("setting the keys of path probes: %w", err)
	}
	if v.prober != nil {
		v.prober.SetKeys(k, self)
	}
	return nil
}

// TestPaths exchanges small and full-size test packets with the remote VTEPs and confirms their path MTUs. Paths
// returns the results. TestPaths blocks for at most 3 s, or until ctx ends.
func (v *VTEP) TestPaths(ctx context.Context) {
	if v.prober != nil {
		v.prober.Test(ctx)
	}
}

// ProbeCounters returns the path probe counters, which are zero if probes are off.
func (v *VTEP) ProbeCounters() pathmtu.Counters {
	if v.prober == nil {
		return pathmtu.Counters{}
	}
	return v.prober.Counters()
}

// receivedProbe passes a probe that a worker has received to the prober.
func (v *VTEP) receivedProbe(local, remote netip.Addr, payload []byte) {
	if v.prober == nil {
		return
	}
	size := len(payload) + header.UDPLen + header.IPv4MinLen
	if local.Is6() {
		size += header.IPv6Len - header.IPv4MinLen
	}
	v.prober.Receive(local, remote, payload, size)
}

// hint is underlay.Config.Hint.
func (v *VTEP) hint(remote netip.Addr, path int, quoted []byte) {
	if v.prober != nil {
		v.prober.Hint(remote, path, quoted)
	}
}
