package hostfacts

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
)

func TestCounts(t *testing.T) {
	got := parseCounts("entries  clashres found drop early_drop insert_failed\n0000000a  1 2 00000003 4 10\n0000000a  1 2 ffffffff 4 10\n")
	if got["drop"] != 3+0xffffffff || got["early_drop"] != 8 || got["insert_failed"] != 32 {
		t.Errorf("read %v", got)
	}
}

func FuzzCounts(f *testing.F) {
	f.Add("entries drop\n00000001 00000002\n")
	f.Fuzz(func(_ *testing.T, text string) { parseCounts(text) })
}

func TestProblems(t *testing.T) {
	table := func(entries uint64) Tracking { return Tracking{Entries: entries, Limit: 1000, Dropped: 7} }
	arp := func(entries uint32) []Neighbors {
		return []Neighbors{{Name: "arp_cache", Entries: entries, Limit: 1000}}
	}
	for _, c := range []struct {
		state       State
		want, words string // checks, and whether they lose packets
	}{
		{State{}, "", ""},
		{State{Tracking: table(799), Neighbors: arp(799)}, "", ""},
		{State{Tracking: table(800)}, "conntrack_full false;", "nf_conntrack_max=2000"},
		{State{Tracking: table(990)}, "conntrack_full true;", "99 % full"},
		{State{Tracking: table(900), Lost: map[string]uint64{ConntrackDropped: 3}}, "conntrack_dropped true;conntrack_full true;", "3 packets"},
		{State{Tracking: table(1), Lost: map[string]uint64{ConntrackEvicted: 3}}, "conntrack_evicted true;", "3 unreplied"},
		{State{Tracking: Tracking{Predictable: []string{"ip own out"}}, Lost: map[string]uint64{ConntrackCollided: 1}}, "conntrack_collided true;", "in ip own out"},
		{State{Neighbors: arp(800), Lost: map[string]uint64{NeighborsDropped: 1}}, "neighbors_dropped true;neighbors_full false;", "gc_thresh3=4000"},
		{State{Lost: map[string]uint64{Checksum: 2}, Duplicates: []Duplicate{{netip.MustParseAddr("192.0.2.1"), "02:00:00:00:00:09", "eth0"}}}, "address_shared true;checksum true;", "02:00:00:00:00:09"},
	} {
		var got, text string
		for _, f := range c.state.Problems(fix.Files{}) {
			got, text = got+fmt.Sprint(f.Check, " ", f.Lost, ";"), text+f.String()
		}
		if got != c.want || !strings.Contains(text, c.words) {
			t.Errorf("got %q, want %q with %q: %s", got, c.want, c.words, text)
		}
	}
}
