package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep"
)

// Names of the contenders of an overview, besides kernelName and overlaydName.
const underlayName, userspaceName, encryptedName = "underlay", "userspace", "encrypted"

// overviewContenders returns the contenders of an overview. With --to, only their names and descriptions count.
func overviewContenders() []contender {
	all := []contender{
		{name: underlayName, about: "the hosts themselves, without encapsulation"},
		{name: kernelName, about: "containers on a bridge with the kernel's VXLAN device", kind: testbed.Kernel},
		{name: overlaydName, about: "containers on an overlayd network", kind: testbed.Overlayd},
		{name: userspaceName, about: "the same without the fast path", kind: testbed.Overlayd, disable: []string{vtep.FeatureFastPath}},
		{name: encryptedName, about: "the same on an encrypted network", kind: testbed.Overlayd, encrypted: true},
	}
	for i := range all {
		c := &all[i]
		c.wire, c.containers, c.baseline, c.byDefault = wireCard, c.kind != "", kernelName, true
	}
	return all
}

// hostPair is the two hosts of an overview: a lab, or two nodes of a cluster.
type hostPair interface {
	// open sets up the contenders, describes the hosts in r, and returns the MTU of each contender that can be measured.
	open(ctx context.Context, r *report.Report) (mtus map[string]int, err error)
	measure(ctx context.Context, contender string, l *overlaydv1.BenchLoad) (*overlaydv1.MeasureResponse, error)
	// conclude adds what follows from the summarised results.
	conclude(r *report.Report)
	close() error
}

// overview is a short run of five contenders between two hosts.
type overview struct {
	Options
	rate       bitRate
	contenders []contender
	loads      []loadSpec
}

// newOverview checks the options. separate says that the hosts are separate machines.
func newOverview(o Options, rate bitRate, separate bool) (_ *overview, err error) {
	v := &overview{Options: o, rate: rate}
	if err := cmp.Or(o.check(), load.Check(v.request(overlaydv1.BenchLoad_KIND_CONNECT, 1))); err != nil {
		return nil, err
	}
	if v.contenders, err = chooseFrom(overviewContenders(), o.Contenders); err != nil {
		return nil, err
	}
	v.loads, err = chooseNamed(overviewLoads(separate), o.Workloads, func(l loadSpec) string { return l.Name })
	return v, err
}

// request returns a load that takes a share of the duration.
func (v *overview) request(kind overlaydv1.BenchLoad_Kind, share float64) *overlaydv1.BenchLoad {
	return &overlaydv1.BenchLoad{
		Kind: kind, Duration: durationpb.New(time.Duration(share * float64(v.Duration))), Warmup: durationpb.New(v.Warmup), CongestionControl: v.Congestion,
	}
}

// seconds estimates the time of the run.
func (v *overview) seconds() (sum float64) {
	for _, l := range v.loads {
		if sum += l.share*v.Duration.Seconds() + 0.02; l.kind == overlaydv1.BenchLoad_KIND_TCP {
			sum += v.Warmup.Seconds()
		}
	}
	return sum * float64(v.Rounds) * float64(len(v.contenders))
}

// run measures, and closes the hosts. As with Run, a report may come together with an error of the cleanup.
func (v *overview) run(ctx context.Context, hosts hostPair) (*report.Report, error) {
	start := time.Now()
	r := &report.Report{
		Schema: report.Schema, Start: start.UTC().Truncate(time.Second),
		Overview: &report.Overview{Subject: overlaydName, Headers: header.EthernetLen + udpHeaders},
	}
	mtus, err := hosts.open(ctx, r)
	if err == nil {
		err = v.measure(ctx, hosts, r, mtus)
	}
	cleanup := hosts.close()
	if err != nil {
		return nil, errors.Join(interrupted(ctx, cmp.Or(context.Cause(ctx), err)), cleanup)
	}
	r.Seconds = time.Since(start).Round(100 * time.Millisecond).Seconds()
	r.Method = report.Method{Rounds: v.Rounds, Duration: v.Duration.Seconds(), Warmup: v.Warmup.Seconds(), Notes: []string{
		fmt.Sprintf("Rounds: %d. Each runs every workload with all contenders in turn. Figures are medians.", v.Rounds),
		fmt.Sprintf("Bulk TCP is measured for %v after a warm-up of %v. The other workloads are shorter.", v.Duration, v.Warmup),
		"CPU time is that of the whole machine, including the traffic generator and all other programs.",
	}}
	r.Summarise()
	hosts.conclude(r)
	return r, cleanup
}

func (v *overview) measure(ctx context.Context, hosts hostPair, r *report.Report, mtus map[string]int) error {
	for _, c := range v.contenders {
		r.Contenders = append(r.Contenders, c.entry())
	}
	smallest := slices.Min(slices.Collect(maps.Values(mtus)))
	loads := slices.DeleteFunc(slices.Clone(v.loads), func(l loadSpec) bool { return l.size+udpHeaders > smallest })
	if len(loads) == 0 {
		return fmt.Errorf("the datagrams do not fit an MTU of %d: choose other workloads", smallest)
	}
	for _, l := range loads {
		r.Workloads = append(r.Workloads, l.Workload)
	}
	for round := 1; round <= v.Rounds; round++ {
		for _, l := range loads {
			line := fmt.Sprintf("round %d of %d  %-9s %-4s", round, v.Rounds, l.Name, l.Metrics[0].Unit)
			for _, c := range v.contenders {
				if mtus[c.name] == 0 || l.only != "" && l.only != c.name {
					continue
				}
				values, err := v.once(ctx, hosts, r.Overview, c.name, mtus, &l)
				switch {
				case ctx.Err() != nil:
					return ctx.Err()
				case err != nil:
					r.Fail(c.name, l.Name, round, err)
					line += fmt.Sprintf("  %s failed", c.name)
				default:
					r.Add(c.name, l.Name, round, values)
					line += fmt.Sprintf("  %s %.*f", c.name, l.Metrics[0].Digits, values[0])
				}
			}
			if _, err := fmt.Fprintln(v.Progress, line); err != nil {
				return fmt.Errorf("print the progress: %w", err)
			}
		}
	}
	return nil
}

// Header sizes over IPv4, in bytes.
const (
	udpHeaders    = header.IPv4MinLen + header.UDPLen
	tcpHeaders    = header.IPv4MinLen + header.TCPMinLen
	tcpTimestamps = 12
	vxlanOverhead = 50
)

// once takes one measurement. TCP raises o.LinkRate, which limits the UDP that follows: UDP has no congestion control.
func (v *overview) once(ctx context.Context, hosts hostPair, o *report.Overview, contender string, mtus map[string]int, l *loadSpec) ([]float64, error) {
	size, outer := mtus[contender], o.Overhead
	if contender == underlayName { // on an IPv6 underlay, its own IP header is longer
		outer -= vxlanOverhead
		size -= outer
	}
	req, limit := v.request(l.kind, l.share), cmp.Or(float64(v.rate), math.Inf(1))
	payload, packet := size-tcpHeaders-tcpTimestamps, size
	switch l.kind {
	case overlaydv1.BenchLoad_KIND_TCP:
		req.Flows, req.Size = uint32(l.flows), uint32(size-tcpHeaders) // the MSS gets the underlay past a hop that drops ICMP
	case overlaydv1.BenchLoad_KIND_UDP:
		payload = cmp.Or(l.size, size-udpHeaders)
		req.Size, packet = uint32(payload), payload+udpHeaders
		if limit = min(limit, cmp.Or(l.maxRate, limit)); o.LinkRate > 0 {
			limit = min(limit, max(1e5, l.linkShare*o.LinkRate*1e9))
		}
	}
	efficiency := float64(payload) / float64(packet+outer+header.EthernetLen)
	if !math.IsInf(limit, 1) {
		req.Rate = limit * efficiency
	}
	res, err := hosts.measure(ctx, contender, req)
	if err != nil {
		return nil, err
	}
	if res.Rate == 0 && len(res.RoundTrips) == 0 {
		return nil, errNothing
	}
	if l.kind == overlaydv1.BenchLoad_KIND_TCP {
		o.LinkRate = max(o.LinkRate, res.Rate/efficiency/1e9)
	}
	var values []float64
	for _, value := range l.values {
		values = append(values, value(sample{req, res}))
	}
	return values, nil
}
