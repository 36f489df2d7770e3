package compare

import (
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/report"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestModeRefusals(t *testing.T) {
	for flags, want := range map[string]string{
		"--rate 10M":                   "--rate has no effect without --to",
		"--overview --check":           "--check has no effect",
		"--to h2 --overview":           "--overview has no effect with --to",
		"--to=":                        "--to is empty",
		"--to h2 --rounds 100":         "--to allows 10",
		"--to h2 --duration 1m":        "at most 30s",
		"--to h2 --port 7801":          "choose two ports",
		"--to h2 --workloads table-1m": "choose from tcp-1, tcp-4, rtt-tcp",
		"--overview --contenders veth": "underlay, kernel",
		"show a.json b.json --chart":   "draws one run",
	} {
		if _, _, err := bench(t, strings.Fields(flags)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", flags, err, want)
		}
	}
}

func FuzzRate(f *testing.F) {
	for text, want := range map[string]bitRate{
		"100M": 1e8, "2.5g": 2.5e9, "500mbit": 5e8, "1 Gb/s": 1e9, "20Mbps": 2e7, "5000k": 5e6, "0": 0,
		"100": -1, "10MB": -1, "1,5G": -1, "-1M": -1, "NaN": -1, "": -1, "5000G": -1,
	} {
		if got := bitRate(-1); (got.Set(text) != nil) != (want < 0) || got != want {
			f.Errorf("%q is %v, want %v", text, got, want)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var r, again bitRate
		if r.Set(text) == nil && (again.Set(r.String()) != nil || again < 0.99*r || again > 1.01*r) {
			t.Errorf("%q prints as %q", text, r)
		}
	})
}

// TestBottlenecks has the cases that a lab on one machine cannot produce.
func TestBottlenecks(t *testing.T) {
	for _, c := range []struct {
		want                      string
		underlay, one, four, slow float64 // Gb/s: the underlay, overlayd with one flow and four, and encrypted
		busiest                   float64
		host                      *overlaydv1.BenchHost
	}{
		{"^link: Only more bandwidth[^|]*$", 1, 0.95, 0.95, 0.5, 20, &overlaydv1.BenchHost{NoFastPath: "old kernel"}},
		{"^link: Only more bandwidth", 1, 0.95, 0.95, 0.9, 100, &overlaydv1.BenchHost{}},
		{"^link: .* runs at 10 Gb/s", 9.4, 9, 9, 3, 95, &overlaydv1.BenchHost{Speed: 1e10}},
		{"^link: .*window: ", 1, 0.3, 0.95, 0.9, 10, &overlaydv1.BenchHost{}},
		{"^link: .*polices UDP", 5, 1, 1, 1, 20, &overlaydv1.BenchHost{}},
		{"^core: .*rx-flow-hash", 20, 8, 8, 3, 100, &overlaydv1.BenchHost{Speed: 25e9}},
		{"^offload: The driver cannot.*core: ", 9, 3, 3, 2, 100, &overlaydv1.BenchHost{
			Offloads: map[string]bool{"tx-udp_tnl-segmentation": false}, FixedOffloads: []string{"tx-udp_tnl-segmentation"},
		}},
		{"^mtu: .*narrow hop", 20, 8, 8, 3, 100, &overlaydv1.BenchHost{DeviceMtu: 9000}},
	} {
		r := &report.Report{Workloads: []report.Workload{bulkLoad(1, true).Workload, bulkLoad(4, true).Workload}}
		for name, v := range map[string]float64{underlayName: c.underlay, overlaydName: c.four, encryptedName: c.slow} {
			r.Contenders = append(r.Contenders, report.Contender{Name: name})
			r.Add(name, fourFlows, 1, []float64{v, 0, 1, 5, 1, c.busiest})
		}
		r.Add(overlaydName, oneFlow, 1, []float64{c.one, 0, 1, 5, 1, c.busiest})
		r.Summarise()
		c.host.PathMtu = 1500
		var got []string
		for _, b := range bottlenecks(r, c.host, c.host, 0) {
			got = append(got, b.Kind+": "+b.Fix)
		}
		if !regexp.MustCompile(c.want).MatchString(strings.Join(got, "|")) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
