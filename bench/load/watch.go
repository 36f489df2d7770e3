package load

import (
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// CPUWindow says when both hosts watch their cores during a load: for the result's Duration, after its Warmup. It returns nil
// if they do not. Send the result to the other host in place of the load, so that a host of any release watches the same window.
func CPUWindow(l *overlaydv1.BenchLoad) *overlaydv1.BenchLoad {
	if l.Kind == overlaydv1.BenchLoad_KIND_TCP {
		return l
	}
	// UDP flows for Duration in all, so its warm-up is a part of that. It covers the start of the generator.
	rest := l.Duration.AsDuration() - l.Warmup.AsDuration()
	if l.Kind != overlaydv1.BenchLoad_KIND_UDP || rest <= 0 {
		return nil
	}
	return &overlaydv1.BenchLoad{Kind: l.Kind, Warmup: l.Warmup, Duration: durationpb.New(rest)}
}
