package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
)

// slowPathSummary returns the data of slowPathLines, for -o json.
func slowPathSummary(networks []*overlaydv1.Network, peers []*overlaydv1.Peer) *overlaydv1.SlowPathSummary {
	s := &overlaydv1.SlowPathSummary{
		Networks: map[string]*overlaydv1.SlowPathReason{}, Peers: map[string]*overlaydv1.SlowPathReason{}, Counts: sumSlowFrames(networks),
	}
	for _, n := range networks {
		if n.SlowPath != nil {
			s.Networks[n.Name] = n.SlowPath
		}
	}
	for _, p := range peers {
		if p.SlowPath != nil {
			s.Peers[p.Address] = p.SlowPath
		}
	}
	return s
}

// slowPathLines returns the lines of status that say why traffic takes the slow path: first what holds now, then the counts.
func slowPathLines(networks []*overlaydv1.Network, peers []*overlaydv1.Peer) []string {
	const mostCounts = 3
	slowNetworks, slowPeers := namesByReason{}, namesByReason{}
	for _, n := range networks {
		if n.SlowPath.GetId() == slowpath.Disabled.String() {
			return []string{"all traffic: " + n.SlowPath.Text} // the list of features says why
		}
		slowNetworks.add(n.SlowPath, n.Name)
	}
	for _, p := range peers {
		if p.SlowPath.GetId() != slowpath.Encrypted.String() { // the line of the networks says so
			slowPeers.add(p.SlowPath, p.Address)
		}
	}
	lines := slices.Concat(slowNetworks.lines("network"), slowPeers.lines("peer"))
	counts := sumSlowFrames(networks)
	shown := min(len(counts), mostCounts)
	for _, c := range counts[:shown] {
		lines = append(lines, slowFramesText(c))
	}
	var rest []string
	for _, c := range counts[shown:] {
		rest = append(rest, c.Id+" "+count(c.FramesOut+c.FramesIn))
	}
	if len(rest) > 0 {
		lines = append(lines, "other frames: "+strings.Join(rest, ", "))
	}
	return lines
}

// namesByReason groups the peers or networks whose lines would be the same.
type namesByReason map[string][]string

func (m namesByReason) add(r *overlaydv1.SlowPathReason, name string) {
	if r != nil {
		text := withFix(r.Text, r.Fix)
		m[text] = append(m[text], name)
	}
}

func (m namesByReason) lines(noun string) []string {
	const mostNames = 3
	var lines []string
	for text, names := range m {
		subject := noun
		if len(names) > 1 {
			subject += "s"
		}
		lines = append(lines, fmt.Sprintf("%s %s: %s", subject, listUpTo(mostNames, names), text))
	}
	slices.Sort(lines)
	return lines
}

// sumSlowFrames adds up the counts of all networks, and returns the largest first.
func sumSlowFrames(networks []*overlaydv1.Network) []*overlaydv1.SlowPathCount {
	sums := map[string]*overlaydv1.SlowPathCount{}
	for _, n := range networks {
		for _, c := range n.SlowPathCounts {
			if sums[c.Id] == nil {
				sums[c.Id] = &overlaydv1.SlowPathCount{Id: c.Id, Text: c.Text, Fix: c.Fix}
			}
			sums[c.Id].FramesOut += c.FramesOut
			sums[c.Id].FramesIn += c.FramesIn
		}
	}
	return slices.SortedFunc(maps.Values(sums), func(a, b *overlaydv1.SlowPathCount) int {
		return cmp.Or(cmp.Compare(b.FramesOut+b.FramesIn, a.FramesOut+a.FramesIn), cmp.Compare(a.Id, b.Id))
	})
}

// slowPathNotes returns the lines below a peer's row. Nearly every peer has some frames on the slow path, so only -o wide has the counts.
func (a *app) slowPathNotes(p *overlaydv1.Peer) []string {
	if !a.terminal { // scripts parse piped output
		return nil
	}
	var lines []string
	if r := p.SlowPath; r != nil {
		lines = append(lines, "slow path: "+withFix(r.Text, r.Fix))
	}
	if a.output == formatWide {
		for _, c := range p.SlowPathCounts {
			lines = append(lines, "slow path: "+slowFramesText(c))
		}
	}
	return lines
}

func slowFramesText(c *overlaydv1.SlowPathCount) string {
	return fmt.Sprintf("%s out, %s in (%s): %s", plural(c.FramesOut, "frame"), count(c.FramesIn), c.Id, withFix(c.Text, c.Fix))
}

func withFix(text, fix string) string {
	if fix == "" {
		return text
	}
	return text + "; " + fix
}
