package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/vtep/link"
)

// labPair is a hostPair on this machine. Each contender has hosts of its own, so overlayd's BPF programs cost the kernel's
// device nothing.
type labPair struct {
	plan   plan
	labSet *labSet
}

func newLabPair(v *overview) *labPair {
	p := &labPair{plan: plan{Options: v.Options, timing: timing{v.Warmup, v.Duration}, contenders: v.contenders}}
	p.plan.Congestion = "" // each socket sets it
	return p
}

func (p *labPair) open(ctx context.Context, r *report.Report) (mtus map[string]int, err error) {
	p.labSet, err = p.plan.bringUp(ctx)
	if err != nil {
		return nil, err
	}
	e := &r.Environment
	*e, err = p.labSet.describe()
	if err != nil {
		return nil, err
	}
	e.BusyBefore, err = p.labSet.measureIdle(ctx, p.plan.quiet()/2)
	if err != nil {
		return nil, err
	}
	r.Warnings = busyWarning(e)
	o := r.Overview
	o.Title, o.Overhead = "Containers on two lab hosts, on a wire that carries single frames", vxlanOverhead
	if w := p.plan.contenders[0].wire; w.name != wireCard.name {
		o.Title = "Containers on two lab hosts, on a " + w.about
	}
	e.Overlayd, err = p.daemonVersion(ctx)
	if err != nil {
		return nil, err
	}
	version, _, _ := strings.Cut(cmp.Or(e.Overlayd, e.Overlayctl), " ") // without the revision
	o.Hosts = []string{fmt.Sprintf("Linux %s, %d cores of %s, overlayd %s", e.Kernel, e.Cores, e.CPU, version)}
	mtus = map[string]int{}
	for _, s := range p.labSet.labs {
		if s.tunnel != nil && !s.tunnel.hasTSO {
			r.Warnings = append(r.Warnings, fmt.Sprintf("the device of %s %s has no TCP segmentation offload, which favours overlayd. "+
				"Compare with a release that has it.", s.rival.title, s.rival.version))
		}
		err = errors.Join(err, s.path.from.Do(func() (err error) {
			mtus[s.name], err = link.MTU(benchhost.Device)
			return err
		}))
	}
	return mtus, err
}

// daemonVersion asks a daemon for its version, because --overlayd may name another release. It returns "" if no contender runs one.
func (p *labPair) daemonVersion(ctx context.Context) (string, error) {
	for _, s := range p.labSet.labs {
		d, err := s.ask(ctx)
		if err != nil {
			return "", err
		}
		if d != nil {
			return d.Version, nil
		}
	}
	return "", nil
}

func (p *labPair) measure(ctx context.Context, contender string, l *overlaydv1.BenchLoad) (*overlaydv1.MeasureResponse, error) {
	s := p.labSet.labs[slices.IndexFunc(p.labSet.labs, func(s *contenderLab) bool { return s.name == contender })]
	client := load.Client{From: s.path.from, To: netip.AddrPortFrom(s.path.address, defaultPort)}
	listen := netip.AddrPortFrom(cmp.Or(s.path.translated, s.path.address), defaultPort)
	server, err := load.Listen(s.path.to, listen, client.Token)
	if err != nil {
		return nil, err
	}
	var watching errgroup.Group
	cpu := new(overlaydv1.BenchCPU)
	if window := load.CPUWindow(l); window != nil {
		watching.Go(func() (err error) {
			cpu.Cores, cpu.Busiest, err = benchhost.WatchCores(ctx, window.Warmup.AsDuration(), window.Duration.AsDuration())
			return err
		})
	}
	res, err := client.Run(ctx, l)
	if err := cmp.Or(s.alive(), err, watching.Wait(), server.Close()); err != nil {
		return nil, err
	}
	res.Sender = cpu
	return res, nil
}

func (p *labPair) conclude(*report.Report) {}

func (p *labPair) close() error {
	if p.labSet == nil {
		return nil
	}
	return p.labSet.closeAll()
}
