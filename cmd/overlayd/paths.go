package main

import (
	"cmp"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/cmd/overlayd/metrics"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// vtepConfig returns the VTEP's configuration, including the file that stores path MTUs. Without a data directory the
// file is next to the socket, and a clean shutdown removes it.
func vtepConfig(cfg *config.Config, log *slog.Logger) vtep.Config {
	v := cfg.VTEP(log)
	v.PathsFile = cfg.Socket + ".paths.json"
	if len(cfg.Networks) > 0 {
		v.BridgesFile = cfg.Socket + ".bridges.json" // it has to outlive a stop, but not a boot
	}
	if cfg.DataDir != "" {
		v.PathsFile = filepath.Join(cfg.DataDir, "paths.json")
	}
	return v
}

func (n *node) Paths() []*overlaydv1.Path {
	var out []*overlaydv1.Path
	names := n.member.nodeNames()
	for _, p := range n.tun.Paths() {
		path := &overlaydv1.Path{
			Peer:        p.Peer.String(),
			Remote:      remoteText(p.Remote),
			Local:       addressText(p.Local),
			Device:      p.Device,
			UnderlayMtu: uint32(p.UnderlayMTU),
			PathMtu:     uint32(p.PathMTU),
			Learned:     p.Learned,
			LearnedTime: timestamp(p.LearnedAt),
			ChosenTime:  timestamp(p.Since),
			Settled:     p.Settled,
			OverlayMtu:  uint32(p.OverlayMTU),
			MssIpv4:     uint32(p.MSSv4),
			MssIpv6:     uint32(p.MSSv6),
			BlackHoles:  p.BlackHoles,
			Moves:       p.Moves,
			Candidates:  candidates(p.Candidates, names),
			Networks:    p.Networks,
			Problem:     p.Problem,
			Relay:       names.of(p.Relay),
			Splits:      p.OverlayMTU > p.Unsplit(),
			Tls:         trueOrUnset(p.TLS),
		}
		for _, term := range p.Overhead {
			path.Overhead = append(path.Overhead, &overlaydv1.OverheadTerm{Name: term.Name, Bytes: uint32(term.Bytes)})
		}
		out = append(out, path)
	}
	return out
}

func (n *node) Probes() *overlaydv1.Probes {
	k := n.tun.ProbeCounters()
	out := &overlaydv1.Probes{
		Sent: k.ProbesSent, Acknowledged: k.ProbesAcked, Lost: k.ProbesLost,
		AcknowledgementsSent: k.AcksSent, AcknowledgementsLimited: k.AcksLimited,
		BytesSent: k.BytesSent, SendErrors: k.SendErrors, Overflow: k.QueueLosses,
		HintsAccepted: k.HintsAccepted, BlackHoles: k.BlackHoles, Moves: k.Moves,
		IgnoredByReason: map[string]uint64{}, HintsIgnoredByReason: map[string]uint64{},
	}
	for r := range pathmtu.NumIgnores {
		if k.Ignored[r] > 0 {
			out.IgnoredByReason[metrics.Label(r)] = k.Ignored[r]
		}
	}
	for r := range pathmtu.NumHintIgnores {
		if k.HintsIgnored[r] > 0 {
			out.HintsIgnoredByReason[metrics.Label(r)] = k.HintsIgnored[r]
		}
	}
	return out
}

// pathKind returns Peer.path.
func pathKind(p *vtep.PeerStatus) string {
	switch {
	case p.Relay.IsValid():
		return "relayed"
	case p.Device == "" && !p.TLS:
		return ""
	}
	return "direct"
}

// remoteText returns "" for a peer whose address is unknown, because only its TLS connection has reached this host.
func remoteText(a netip.Addr) string {
	if a.IsUnspecified() {
		return ""
	}
	return addressText(a)
}

// trueOrUnset returns the value of an optional field that JSON shows only if it is true.
func trueOrUnset(is bool) *bool {
	if !is {
		return nil
	}
	return &is
}

// nodeNames has the names of the nodes by the addresses that identify them.
type nodeNames map[netip.Addr]string

// nodeNames returns none outside a cluster. m may be nil.
func (m *member) nodeNames() nodeNames {
	names := nodeNames{}
	if m == nil {
		return names
	}
	for _, x := range m.cp.Tables().Nodes() {
		names[state.Identity(x)] = x.Name
	}
	return names
}

// of returns the name of a node, or else its address. It returns "" for the zero address.
func (names nodeNames) of(a netip.Addr) string { return cmp.Or(names[a], addressText(a)) }

func candidates(in []vtep.CandidateStatus, names nodeNames) []*overlaydv1.Candidate {
	var out []*overlaydv1.Candidate
	for _, c := range in {
		row := &overlaydv1.Candidate{
			Remote: remoteText(c.Remote), Local: addressText(c.Local), Origin: c.Origin, State: c.State,
			PathMtu: uint32(c.PathMTU), Chosen: c.Chosen, Why: c.Why, SeenAs: addressText(c.SeenAs),
			Port: uint32(c.Port), Relay: names.of(c.Relay),
		}
		if c.RTT > 0 {
			row.Rtt = durationpb.New(c.RTT)
		}
		out = append(out, row)
	}
	return out
}

// limits returns the peers whose paths determine a network's derived MTU.
func limits(n *vtep.NetworkStatus, paths []vtep.PathStatus) []string {
	if !n.MTUDerived {
		return nil
	}
	var out []string
	for _, p := range paths {
		if p.Problem == "" && p.Fitting(n.Sealed) == n.MTU && slices.Contains(p.Networks, n.Name) {
			out = append(out, p.Peer.String())
		}
	}
	return out
}
