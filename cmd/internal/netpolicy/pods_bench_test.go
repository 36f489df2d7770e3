package netpolicy

import (
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// BenchmarkChange measures the time from the agent's world to the kernel's rules, with 1,000 policies and 10,000 pods. With 1,000 local
// pods, every policy selects one.
func BenchmarkChange(b *testing.B) {
	for _, local := range []int{110, 1000} {
		for _, c := range []struct {
			name   string
			change func(w *policy.World, i int, reload func())
		}{
			{"policy", func(w *policy.World, i int, _ func()) {
				w.Policies[0].Rules[policy.Ingress] = []policy.Rule{{Ports: []policy.Port{{Protocol: policy.TCP, First: uint16(1 + i), Last: uint16(1 + i)}}}}
			}},
			{"pod", func(w *policy.World, i int, _ func()) {
				w.Subjects[len(w.Subjects)-993].Addresses = []netip.Addr{netip.AddrFrom4([4]byte{10, 245, byte(i >> 8), byte(i)})}
			}},
			{"all", func(w *policy.World, _ int, reload func()) {
				all := w.Policies
				w.Policies = nil
				reload()
				w.Policies = all
			}},
		} {
			b.Run(fmt.Sprint(local, " local/", c.name), func(b *testing.B) {
				linktest.Enter(b)
				log, w := slog.New(slog.DiscardHandler), policytest.Large(1000, 10_000, local)
				pods := &Pods{File: filepath.Join(b.TempDir(), "pods"), Rules: ruleset.New(log), Health: health.New(log)}
				defer pods.Rules.Close()
				reload := func() { linktest.Must(b, WritePods(pods.File, w), pods.Reload()) }
				reload()
				for i := 0; b.Loop(); i++ {
					b.StopTimer()
					c.change(w, i, reload)
					b.StartTimer()
					reload()
				}
			})
		}
	}
}
