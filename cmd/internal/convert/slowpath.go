package convert

import (
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
)

// SlowPath renders a reason. It returns nil for the zero Reason.
func SlowPath(r slowpath.Reason) *overlaydv1.SlowPathReason {
	if r.ID == slowpath.None {
		return nil
	}
	return &overlaydv1.SlowPathReason{
		Id: r.ID.String(), Text: r.Text(), Fix: r.ID.Fix(), Device: r.Device, Rule: r.Rule, Error: r.Error, ExemptVnis: r.Exempt,
	}
}

// SlowFrames returns the nonzero counts, the largest first.
func SlowFrames(c *slowpath.Counts) []*overlaydv1.SlowPathCount {
	var out []*overlaydv1.SlowPathCount
	for _, id := range c.Ranked() {
		out = append(out, &overlaydv1.SlowPathCount{
			Id: id.String(), Text: slowpath.Reason{ID: id}.Text(), Fix: id.Fix(), FramesOut: c.Out[id], FramesIn: c.In[id],
		})
	}
	return out
}
