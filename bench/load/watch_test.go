package load

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestCPUWindowEndsWithTheTraffic(t *testing.T) {
	for _, c := range []struct {
		kind           overlaydv1.BenchLoad_Kind
		duration, want time.Duration
	}{
		{overlaydv1.BenchLoad_KIND_TCP, 3 * time.Second, 3 * time.Second},
		{overlaydv1.BenchLoad_KIND_UDP, 3 * time.Second, 2 * time.Second},
		{overlaydv1.BenchLoad_KIND_UDP, time.Second, 0},
		{overlaydv1.BenchLoad_KIND_ROUND_TRIP, 3 * time.Second, 0},
	} {
		w := CPUWindow(&overlaydv1.BenchLoad{Kind: c.kind, Warmup: durationpb.New(time.Second), Duration: durationpb.New(c.duration)})
		if w.GetDuration().AsDuration() != c.want || (w == nil) != (c.want == 0) {
			t.Errorf("%+v: got %v", c, w)
		}
	}
}
