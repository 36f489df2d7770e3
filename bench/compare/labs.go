package compare

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

// contenderLab is a contender with its running lab.
type contenderLab struct {
	contender
	lab    *testbed.Lab
	added  []*benchhost.Container // containers that this package created, not the testbed
	inside []load.Namespace       // containers that send egress traffic
	path   path
	usage  usage
	tunnel *tunnel // of a rival, or nil
}

// close removes the added containers and then the lab.
func (s *contenderLab) close() error {
	var errs []error
	for _, c := range s.added {
		errs = append(errs, c.Close())
	}
	s.added = nil
	if s.tunnel != nil {
		s.tunnel.close()
	}
	return errors.Join(append(errs, s.lab.Close())...)
}

// labSet holds the labs of all contenders.
type labSet struct {
	labs []*contenderLab
}

// closeAll takes all labs down.
func (a *labSet) closeAll() error {
	var errs []error
	for _, s := range a.labs {
		errs = append(errs, s.close())
	}
	a.labs = nil
	return errors.Join(errs...)
}

// bringUp starts the labs of all contenders and pings through each. On error it removes them.
func (p *plan) bringUp(ctx context.Context) (*labSet, error) {
	a := new(labSet)
	for _, c := range p.contenders {
		if _, err := fmt.Fprintf(p.Progress, "bring up %s\n", c.name); err != nil {
			return nil, errors.Join(fmt.Errorf("print the progress: %w", err), a.closeAll())
		}
		s, err := p.startContender(ctx, c)
		if err != nil {
			return nil, errors.Join(err, a.closeAll())
		}
		a.labs = append(a.labs, s)
	}
	return a, nil
}

// startContender starts the lab that a contender keeps for the whole run.
func (p *plan) startContender(ctx context.Context, c contender) (*contenderLab, error) {
	if c.isLocal() {
		return p.startLab(ctx, c, egressScenario(localContainers)(&c), func(s *contenderLab) error { return s.setUpLocalPath(ctx) })
	}
	if c.rival == nil {
		return p.startLab(ctx, c, c.scenario(), (*contenderLab).setUpPath)
	}
	s, err := p.startLab(ctx, c, c.scenario(), func(s *contenderLab) error { return s.setUpRival(ctx) })
	if err != nil {
		return nil, fmt.Errorf("bring up %s: %w; choose another --rival, or %s", c.name, err, rivalNone)
	}
	return s, nil
}

// startLab starts a lab for a contender, calls setUpPath, and checks the path. On error it removes the lab.
func (p *plan) startLab(ctx context.Context, c contender, sc testbed.Scenario, setUpPath func(*contenderLab) error) (*contenderLab, error) {
	l, err := testbed.Up(ctx, sc, p.programs())
	if err != nil {
		return nil, err
	}
	s := &contenderLab{contender: c, lab: l}
	err = setUpPath(s)
	if err == nil {
		err = s.setCongestion(p.Congestion)
	}
	if err == nil {
		err = s.open(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// setUpPath sets s.path, and creates the containers that the testbed does not provide.
func (s *contenderLab) setUpPath() error {
	hosts := s.lab.Hosts()
	from, to := hosts[0], hosts[1]
	switch {
	case s.kind == "":
		s.path = path{from: from, to: to, address: to.Underlay()[0].Addr()}
	case !s.containers:
		s.path = path{from: from, to: to, address: to.Overlay(network)}
	case s.kind == testbed.Overlayd:
		c := s.lab.Containers()
		s.path = path{from: c[0], to: c[1], address: c[1].Overlays(network)[0]}
	default:
		for i, h := range hosts {
			if err := s.addKernelContainer(h, hosts[1-i], i+1); err != nil {
				return fmt.Errorf("bring up %s on %s: %w", s.name, h.Name(), err)
			}
		}
		s.path = path{from: s.added[0], to: s.added[1], address: addressOf(2).Addr()}
	}
	return nil
}

// addKernelContainer puts a container behind the kernel's VXLAN device on a host.
func (s *contenderLab) addKernelContainer(host, peer *testbed.Host, number int) error {
	wire, err := host.MTU(underlayDevice)
	if err != nil {
		return err
	}
	size, err := mtu.OverlayOf(mtu.PathMTU(wire), mtu.IPv4)
	if err != nil {
		return err
	}
	t := benchhost.Tunnel{
		Local:  host.Underlay()[0].Addr(),
		Remote: peer.Underlay()[0].Addr(),
		VNI:    networkVNI,
		MTU:    int(size),
		Port:   int(header.VXLANPort),
	}
	return host.Do(func() error {
		c, err := benchhost.NewContainer(t, addressOf(number))
		if err == nil {
			s.added = append(s.added, c)
		}
		return err
	})
}

// setCongestion sets the TCP congestion control in every namespace that sends or receives traffic. An empty name keeps
// the machine's default.
func (s *contenderLab) setCongestion(name string) error {
	if name == "" {
		return nil
	}
	ends := append([]load.Namespace{s.path.from, s.path.to}, s.inside...)
	for _, h := range s.lab.Hosts() { // hosts may be endpoints too, and the report records their settings
		ends = append(ends, h)
	}
	for _, n := range ends {
		if err := n.Do(func() error { return sysctl.Write(congestionSysctl, name) }); err != nil {
			return fmt.Errorf("set the congestion control of %s to %q: %w", s.name, name, err)
		}
	}
	return nil
}

// The first pings on a path may be lost during address resolution.
const (
	openTries   = 5
	openTimeout = 500 * time.Millisecond
)

// open pings along the path and to all other hosts on the network, so that addresses are resolved and learned in both
// directions.
func (s *contenderLab) open(ctx context.Context) error {
	paths := []path{s.path}
	for _, h := range s.lab.Hosts()[2:] {
		paths = append(paths, path{from: s.path.from, to: h, address: h.Overlay(network)})
	}
	for _, p := range paths {
		r, err := load.Ping(ctx, load.PingConfig{From: p.from, To: p.address, Count: openTries, Timeout: openTimeout})
		if err != nil {
			return fmt.Errorf("try %s: %w", s.name, err)
		}
		if r.Received == 0 {
			return fmt.Errorf("try %s: no answer to %d pings to %v%s", s.name, r.Sent, p.address, s.logs())
		}
	}
	return nil
}

// logs returns the last log lines of each daemon.
func (s *contenderLab) logs() string {
	var text string
	for _, h := range s.lab.Hosts() {
		if h.RunsOverlayd() {
			text += "\noverlayd of " + h.Name() + h.LogTail()
		}
	}
	return text
}

// alive returns an error if a daemon has exited.
func (s *contenderLab) alive() error {
	if s.tunnel != nil {
		return s.tunnel.alive()
	}
	for _, h := range s.lab.Hosts() {
		if h.RunsOverlayd() && h.PID() == 0 {
			return fmt.Errorf("the overlayd of %s has ended%s", h.Name(), h.LogTail())
		}
	}
	return nil
}

// pids returns the PIDs of the running daemons.
func (s *contenderLab) pids() []int {
	var out []int
	for _, h := range s.lab.Hosts() {
		if pid := h.PID(); pid != 0 {
			out = append(out, pid)
		}
	}
	return out
}

// used returns the total CPU time of the daemons.
func (s *contenderLab) used() time.Duration {
	var sum time.Duration
	for _, pid := range s.pids() {
		d, _ := processCPU(pid) // alive reports a daemon that has exited
		sum += d
	}
	return sum
}
