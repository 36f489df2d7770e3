//go:build e2e

package compare

import (
	"slices"
	"testing"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep"
)

func TestContenders(t *testing.T) {
	all := contenders()
	named := make(map[string]*contender)
	for i := range all {
		c := &all[i]
		if named[c.name] != nil {
			t.Errorf("%s is listed twice", c.name)
		}
		named[c.name] = c
		for _, feature := range c.disable {
			if !slices.Contains(vtep.FeatureNames(), feature) {
				t.Errorf("%s turns off %q, which is no feature", c.name, feature)
			}
		}
	}
	for _, c := range all {
		base := named[c.baseline]
		if base == nil || base.kind != testbed.Kernel || base.wire.name != c.wire.name || base.containers != c.containers {
			t.Errorf("%s is compared with %s, which is not the kernel on the same wire, attached in the same way", c.name, c.baseline)
		}
	}
	// Every feature can be measured without, and every floor is measured by default.
	for _, feature := range vtep.FeatureNames() {
		if !slices.ContainsFunc(all, func(c contender) bool { return slices.Equal(c.disable, []string{feature}) }) {
			t.Errorf("no contender is without %s", feature)
		}
	}
	known := workloads()
	for _, f := range floors() {
		c := named[f.Contender]
		i := slices.IndexFunc(known, func(w workload) bool { return w.Name == f.Workload })
		if c == nil || !c.byDefault || i < 0 || !slices.ContainsFunc(known[i].Metrics, func(m report.Metric) bool { return m.Name == f.Metric && m.Compared }) {
			t.Errorf("the floor %+v is of something that is not compared", f)
			continue
		}
		if less := known[i].Metrics[slices.IndexFunc(known[i].Metrics, func(m report.Metric) bool { return m.Name == f.Metric })].Better == report.Less; f.Goal == f.Limit || less != (f.Goal < f.Limit) {
			t.Errorf("the goal of the floor %+v is not beyond it", f)
		}
	}
	for _, l := range limits() {
		if c := named[l.Contender]; c == nil || !c.byDefault || c.kind != testbed.Overlayd {
			t.Errorf("the limit %+v is of something that has no daemon", l)
		}
	}
}
