package reach

import (
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane"
)

func TestDecide(t *testing.T) {
	const yes, no, unknown = controlplane.CallableYes, controlplane.CallableNo, controlplane.CallableUnknown
	now, own := time.Unix(1e9, 0), netip.MustParseAddr("192.0.2.2")
	tested := func(ago time.Duration, results ...controlplane.Callable) (s streak) {
		for _, c := range results {
			s = s.with(controlplane.Reach{Callable: c, Source: own}, now.Add(-ago))
		}
		return s
	}
	joined := func(ago time.Duration, nearby bool) record {
		return record{Cause: causeJoin, Time: now.Add(-ago), Source: own, Nearby: nearby}
	}
	elsewhere := joined(0, true)
	elsewhere.Source = own.Next()
	for name, c := range map[string]struct {
		facts
		want action
	}{
		"a direct path needs no test":          {facts{hasHubs: true, directPath: true, tests: tested(0, no, no)}, rest},
		"a missing one does":                   {facts{hasHubs: true}, test},
		"one failure may be a stall":           {facts{hasHubs: true, tests: tested(lookEvery, no)}, test},
		"so may two that are apart":            {facts{hasHubs: true, tests: tested(0, no, unknown, no)}, wait},
		"two in a row":                         {facts{hasHubs: true, tests: tested(0, no, no)}, mark},
		"silent managers prove nothing":        {facts{hasHubs: true, tests: tested(lookEvery, unknown, unknown)}, test},
		"only UDP is closed":                   {facts{hasHubs: true, tests: tested(lookEvery, yes, yes)}, wait},
		"a relay":                              {facts{hasHubs: true, relays: true, tests: tested(0, no, no)}, rest},
		"no hubs":                              {facts{tests: tested(0, no, no)}, rest},
		"no hubs, and an old version":          {facts{oldVersion: true, tests: tested(0, no, no)}, wait},
		"the managers must not forget it":      {facts{oldVersion: true, tests: tested(reportEvery, no, no)}, test},
		"only the control port may be closed":  {facts{oldVersion: true, directPath: true, untested: true}, test},
		"it is open":                           {facts{oldVersion: true, directPath: true}, rest},
		"without probes, one test is enough":   {facts{oldVersion: true, noProbes: true}, rest},
		"the operator's mark":                  {facts{marked: true, tests: tested(0, yes, yes)}, rest},
		"its own mark":                         {facts{marked: true, record: record{Cause: causeLater, Time: now}}, rest},
		"a firewall is opened after the join":  {facts{marked: true, record: joined(time.Minute, false), tests: tested(0, yes, yes)}, unmark},
		"one success is confirmed soon":        {facts{marked: true, record: joined(time.Hour, true), tests: tested(lookEvery, yes)}, test},
		"a closed one is tested less often":    {facts{marked: true, record: joined(time.Hour, true), tests: tested(time.Minute, no)}, wait},
		"a LAN's firewall is opened next week": {facts{marked: true, record: joined(reportFor, true), tests: tested(0, yes, yes)}, unmark},
		"a home's filter is off for a while":   {facts{marked: true, record: joined(setUpTime, false), tests: tested(0, yes, yes)}, rest},
		"the host has moved":                   {facts{marked: true, record: elsewhere, tests: tested(0, yes, yes)}, wait},
	} {
		c.now = now
		if got := decide(c.facts); got != c.want {
			t.Errorf("%s: action %d, want %d", name, got, c.want)
		}
	}
}
