package compare

import (
	"context"
	"errors"
	"fmt"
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
	maxNodeRun = 10 * time.Minute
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
	if err := p.openSession(ctx); err != nil {
		return nil, err
	}
	from, to, o := p.session.Sender, p.session.Receiver, r.Overview
	r.Environment = thisMachine()
	r.Environment.Overlayd = from.Version
	r.Environment.Wires = []report.Wire{{Name: wireCard.name, About: from.Device, MTU: int(from.PathMtu), Offloads: from.Offloads}}
	o.Title, o.Overhead = fmt.Sprintf("From %s to %s", from.Node, to.Node), int(from.Overhead)
	for _, h := range []*overlaydv1.BenchHost{from, to} {
		o.Hosts = append(o.Hosts, fmt.Sprintf("%s: %s, %s with a path MTU of %d, overlayd %s", h.Node, h.Machine, h.Device, h.PathMtu, h.Version))
	}
	mtus := map[string]int{}
	for _, name := range p.request.Contenders {
		err := p.try(ctx, name)
		switch {
		case err == nil:
			mtus[name] = int(min(from.Mtus[name], to.Mtus[name]))
		case name == underlayName:
			r.Warnings = append(r.Warnings, fmt.Sprintf("the underlay was not measured: %v. Let %s reach TCP and UDP port %d of %s, or choose another --port.",
				err, from.Node, p.request.Port, to.Node))
		case name == kernelName:
			r.Warnings = append(r.Warnings, fmt.Sprintf("the kernel's VXLAN was not measured: %v. Open UDP port %d on both hosts, or set --kernel-port to the cluster's VXLAN port to share that.",
				err, p.request.KernelPort))
		default:
			return nil, fmt.Errorf("the contender %s carries no traffic to %s (%v): run overlayctl doctor --cluster", name, to.Node, err)
		}
	}
	if len(mtus) == 0 {
		return nil, errors.New(strings.Join(r.Warnings, " "))
	}
	_, err := fmt.Fprintf(p.view.Progress, "measuring from %s to %s for about %.0f s; Ctrl-C stops it\n", from.Node, to.Node, p.view.seconds())
	return mtus, err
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
		if stream.Receive(); ctx.Err() == nil {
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
	r.Method.Notes = append(r.Method.Notes, "The underlay and the kernel's device share the hosts with overlayd, so their packets pass its BPF programs and conntrack.")
	r.Overview.Bottlenecks = bottlenecks(r, p.session.Sender, p.session.Receiver, p.view.rate)
}

func (p *nodePair) close() error {
	p.end()
	p.watching.Wait()
	p.client.Close()
	return nil
}
