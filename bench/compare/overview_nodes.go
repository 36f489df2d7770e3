package compare

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	defaultPort, defaultKernelPort = 7800, 7801
	// maxNodeRun leaves a margin to the 15 minutes after which the daemons end a session.
	maxNodeRun = 12 * time.Minute
	// slowStart is the warm-up in round trips that TCP gets on a long path, and maxSlowStart its limit.
	slowStart, maxSlowStart = 20, 3 * time.Second
)

// nodePair is a hostPair of this host and another node. Their daemons set up the contenders and send the traffic.
type nodePair struct {
	view        *overview
	client      *api.Client
	request     *overlaydv1.OpenBenchRequest
	fixedWarmup bool                    // the user has chosen it
	fail        context.CancelCauseFunc // ends the run

	session  *overlaydv1.OpenBenchResponse
	end      context.CancelFunc
	watching sync.WaitGroup
}

func (p *nodePair) open(ctx context.Context, r *report.Report) (map[string]int, error) {
	for _, c := range p.view.contenders {
		p.request.Contenders = append(p.request.Contenders, c.name)
	}
	if err := p.checkLoaded(ctx, r); err != nil {
		return nil, err
	}
	if err := p.openSession(ctx); err != nil {
		return nil, err
	}
	from, to, o := p.session.Sender, p.session.Receiver, r.Overview
	r.Environment = thisMachine()
	r.Environment.Overlayd = from.Version
	r.Environment.Wires = []report.Wire{{Name: wireCard.name, About: from.Device, MTU: int(from.PathMtu), Offloads: from.Offloads}}
	o.Title, o.Overhead = fmt.Sprintf("From %s to %s", from.Node, to.Node), int(from.Overhead)
	for _, h := range []*overlaydv1.BenchHost{from, to} {
		o.Hosts = append(o.Hosts,
			fmt.Sprintf("%s: %s, %s with a path MTU of %d, overlayd %s", h.Node, h.Machine, h.Device, h.PathMtu, h.Version))
	}
	mtus := map[string]int{}
	for _, name := range p.request.Contenders {
		err := p.try(ctx, name)
		switch {
		case err == nil:
			mtus[name] = int(min(from.Mtus[name], to.Mtus[name]))
		case name == underlayName:
			r.Warnings = append(r.Warnings,
				fmt.Sprintf("the underlay was not measured: %v. Let %s reach TCP and UDP port %d of %s, or choose another --port.",
					err, from.Node, p.request.Port, to.Node))
		case name == kernelName:
			r.Warnings = append(r.Warnings, fmt.Sprintf("the kernel's VXLAN was not measured: %v. "+
				"Open UDP port %d on both hosts, or set --kernel-port to the cluster's VXLAN port to share that.",
				err, p.request.KernelPort))
		default:
			return nil, fmt.Errorf("the contender %s carries no traffic to %s (%v): run overlayctl doctor --cluster", name, to.Node, err)
		}
	}
	if len(mtus) == 0 {
		return nil, errors.New(strings.Join(r.Warnings, " "))
	}
	if err := p.checkPacketRate(ctx, r, slices.Min(slices.Collect(maps.Keys(mtus)))); err != nil {
		return nil, err
	}
	start := fmt.Sprintf("measuring from %s to %s for %s; Ctrl-C stops it", from.Node, to.Node, p.view.length())
	_, err := fmt.Fprintln(p.view.Progress, strings.Join(append(p.missingOffloads(), start), "\n"))
	return mtus, err
}

// checkLoaded leaves out latency under load if the daemon of this host predates it. The other node's version does not matter.
// A daemon checks a load before it looks for the session, so a request without one sends no traffic.
func (p *nodePair) checkLoaded(ctx context.Context, r *report.Report) error {
	v := p.view
	if !slices.ContainsFunc(v.loads, func(l loadSpec) bool { return l.Name == loadedWorkload }) {
		return nil
	}
	l := v.request(overlaydv1.BenchLoad_KIND_LOADED_ROUND_TRIP, 1)
	l.Flows = 1
	if _, err := p.client.Measure(ctx, &overlaydv1.MeasureRequest{Load: l}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		return nil // openSession explains any other failure
	}
	const tooOld = "latency under load was not measured: the overlayd of this host is too old for it. " +
		"Upgrade it to 0.4.0 or later and restart it, or run the benchmark on an upgraded node"
	v.leaveOut(loadedWorkload)
	if len(v.loads) == 0 {
		return errors.New(tooOld)
	}
	r.Warnings = append(r.Warnings, tooOld+".")
	return nil
}

// missingOffloads returns a line for each host whose uplink lacks an offload that VXLAN traffic uses.
func (p *nodePair) missingOffloads() (lines []string) {
	for _, h := range []*overlaydv1.BenchHost{p.session.Sender, p.session.Receiver} {
		var off []string
		for _, name := range []string{"tx-tcp-segmentation", "tx-udp_tnl-segmentation", "tx-udp-segmentation", "rx-gro"} {
			if on, known := h.Offloads[name]; known && !on {
				off = append(off, name)
			}
		}
		if off != nil {
			lines = append(lines, fmt.Sprintf("%s on %s lacks these offloads: %s", h.Device, h.Node, strings.Join(off, ", ")))
		}
	}
	return lines
}

func (p *nodePair) openSession(run context.Context) error {
	ctx, end := context.WithCancel(run)
	p.end = end
	stream, err := p.client.OpenBench(ctx, p.request)
	if err != nil {
		return err
	}
	if !stream.Receive() {
		defer stream.Close()
		return sessionError(stream.Err())
	}
	p.session = stream.Msg()
	p.watching.Go(func() {
		defer stream.Close()
		stream.Receive()
		if ctx.Err() == nil {
			p.fail(sessionError(stream.Err()))
		}
	})
	return nil
}

// sessionError explains the end of the session's stream.
func sessionError(err error) error {
	_, dial := errors.AsType[*api.DialError](err)
	switch {
	case dial || connect.IsWireError(err):
		return errors.New(api.Message(err))
	case connect.CodeOf(err) == connect.CodeUnimplemented:
		return errors.New("the overlayd of this host is older than overlayctl: restart it")
	}
	return errors.New("the overlayd of this host stopped during the benchmark: its next start removes what is left")
}

// try checks that a contender carries TCP and UDP, which also resolves addresses and exchanges keys. It lengthens the warm-up
// for a long path.
func (p *nodePair) try(ctx context.Context, name string) error {
	for _, h := range []*overlaydv1.BenchHost{p.session.Sender, p.session.Receiver} {
		if h.Mtus[name] == 0 {
			return fmt.Errorf("%s: %s", h.Node, h.Failures[name])
		}
	}
	brief := durationpb.New(20 * time.Millisecond)
	res, err := p.measure(ctx, name, &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_ROUND_TRIP, Duration: brief})
	if err != nil {
		return err
	}
	if v := p.view; !p.fixedWarmup && name == overlaydName && v.Duration < 20*time.Second {
		v.Warmup = max(v.Warmup, min(maxSlowStart, slowStart*time.Duration(res.RoundTrips[0])*time.Microsecond).Round(10*time.Millisecond))
	}
	if name != underlayName { // only there does a firewall see the difference
		return nil
	}
	res, err = p.measure(ctx, name, &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_UDP, Duration: brief, Size: 64, Rate: 5e5})
	if err == nil && res.Sent > 0 && res.Rate == 0 {
		return errors.New("no UDP datagram arrives")
	}
	return err
}

func (p *nodePair) measure(ctx context.Context, contender string, l *overlaydv1.BenchLoad) (*overlaydv1.MeasureResponse, error) {
	res, err := p.client.Measure(ctx, &overlaydv1.MeasureRequest{Session: p.session.Session, Contender: contender, Load: l})
	if err == nil {
		return res, nil
	}
	if !connect.IsWireError(err) || connect.CodeOf(err) == connect.CodeNotFound {
		loop.Sleep(ctx, 10*time.Second) // the session has ended, and its stream will end ctx with the cause
	}
	return nil, errors.New(api.Message(err))
}

func (p *nodePair) conclude(r *report.Report) {
	r.Method.Notes = append(r.Method.Notes,
		"The underlay and the kernel's device share the hosts with overlayd, so their packets pass its BPF programs and conntrack.")
	r.Method.Notes = append(r.Method.Notes, p.missingOffloads()...)
	r.Overview.Bottlenecks = bottlenecks(r, p.session.Sender, p.session.Receiver, p.view.rate)
}

func (p *nodePair) close() error {
	if p.end != nil {
		p.end()
	}
	p.watching.Wait()
	p.client.Close()
	return nil
}
