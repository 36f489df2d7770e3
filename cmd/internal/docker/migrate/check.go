package migrate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lazyregexp"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	probeTime = 2 * time.Second
	// mostProbes limits the concurrent probes, each of which takes a thread.
	mostProbes = 32
	// mostPorts limits the ports that are probed on one task.
	mostPorts = 8
	// discardPort serves where no port is known. A reset from it proves that packets pass both ways.
	discardPort = 9
)

// target is a running task on both networks of a move.
type target struct {
	service   string
	balanced  bool   // overlayd serves its service address
	container string // ID; "" = it runs on another node
	from, to  netip.Addr
	ports     []uint16
}

var portLabel = lazyregexp.MustCompile(`(?i)^traefik\.(http|tcp)\.services\..*\.server\.port$`)

func (p *planner) targets(m *move) (out []target) {
	for _, s := range p.affected {
		ports := slices.Clone(p.calls[s].ports)
		for _, x := range s.Spec.EndpointSpec.Ports {
			if x.Protocol == "tcp" {
				ports = append(ports, x.TargetPort)
			}
		}
		for key, value := range s.Spec.Labels {
			if n, err := strconv.ParseUint(value, 10, 16); err == nil && portLabel.MatchString(key) {
				ports = append(ports, uint16(n))
			}
		}
		if slices.Sort(ports); len(ports) == 0 {
			ports = []uint16{discardPort}
		}
		ports = slices.Compact(ports)
		for _, t := range s.tasks {
			x := target{s.Spec.Name, s.Spec.EndpointSpec.Mode != "dnsrr", "", t.address(m.from.ID), t.address(m.to.ID), ports[:min(len(ports), mostPorts)]}
			if t.NodeID == p.NodeID {
				x.container = t.Status.ContainerStatus.ContainerID
			}
			if t.serving() && x.from.IsValid() && x.to.IsValid() {
				out = append(out, x)
			}
		}
	}
	return out
}

// check reads the tasks again for each attempt, because one may have been replaced.
func (m *Migration) check(ctx context.Context, of *move, targets []target) error {
	var unprobed error
	if err := retry(ctx, min(m.Timeout, settleTime), func() (err error) {
		if !m.Rollback {
			err = m.checkRegistered(ctx, of.to.Name, targets)
		}
		if err == nil {
			var ns *link.Namespace
			if ns, unprobed = m.enter(ctx, targets); unprobed == nil {
				defer ns.Close()
				err = probeAll(targets, func(to netip.AddrPort) answer { return probe(ctx, ns, to) })
			}
		}
		if err != nil {
			if s, err := m.read(ctx); err == nil {
				targets = newPlanner(s, Options{Networks: []string{of.from.Name}, Rollback: m.Rollback}).targets(of)
			}
		}
		return err
	}); err != nil {
		return fmt.Errorf("the check of %s failed, because %w; run `overlayctl doctor --cluster`, or skip the check with --no-check", of.to.Name, err)
	}
	switch {
	case len(targets) == 0:
	case unprobed != nil:
		m.report("Warning: the tasks on %s were not probed, because %v.", of.to.Name, unprobed)
	default:
		m.report("All tasks answer on %s.", of.to.Name)
	}
	return nil
}

// checkRegistered asks overlayd whether it forwards to each task, and balances its service address to it.
func (m *Migration) checkRegistered(ctx context.Context, network string, targets []target) error {
	ctx, cancel := context.WithTimeout(ctx, daemonTime)
	defer cancel()
	attached, ready := map[string]bool{}, map[string]bool{}
	for e, err := range m.Cluster.Endpoints(ctx, network, "") {
		if err != nil {
			return errors.New(api.Message(err))
		}
		for _, ip := range e.Ips {
			attached[ip] = e.Status == api.EndpointAttached
		}
	}
	res, err := m.Cluster.ListServices(ctx, &overlaydv1.ListServicesRequest{Network: network})
	if err != nil {
		return errors.New(api.Message(err))
	}
	for _, s := range res.Services {
		for _, r := range s.Replicas {
			for _, ip := range r.Ips {
				ready[s.Name+" "+ip] = r.Status == "ready"
			}
		}
	}
	for _, t := range targets {
		if !attached[t.to.String()] || t.balanced && !ready[strings.ToLower(t.service)+" "+t.to.String()] {
			return fmt.Errorf("overlayd does not have the task of %s at %v as ready", t.service, t.to)
		}
	}
	return nil
}

// enter opens the network namespace of a local task. The host itself has no address on a Swarm's network.
func (m *Migration) enter(ctx context.Context, targets []target) (*link.Namespace, error) {
	i := slices.IndexFunc(targets, func(t target) bool { return t.container != "" })
	if i < 0 {
		return nil, errors.New("none of them runs on this host")
	}
	var c inspection
	if err := m.Docker.Get(ctx, "/containers/"+targets[i].container+"/json", &c); err != nil {
		return nil, err
	}
	return link.OpenNamespace(c.NetworkSettings.SandboxKey)
}

// answer is the result of a TCP connection attempt. Higher is better.
type answer int

const (
	silent answer = iota
	refused
	accepted
)

func probe(ctx context.Context, ns *link.Namespace, to netip.AddrPort) answer {
	switch err := ns.Do(func() error {
		c, err := (&net.Dialer{Timeout: probeTime}).DialContext(ctx, "tcp", to.String())
		if err == nil {
			_ = c.Close() // nothing was sent
		}
		return err
	}); {
	case err == nil:
		return accepted
	case errors.Is(err, syscall.ECONNREFUSED):
		return refused
	}
	return silent
}

// probeAll requires each task to answer on the destination at least as well as on the source. The ports are guesses, so a closed
// one is no failure by itself.
func probeAll(targets []target, probe func(netip.AddrPort) answer) error {
	g, unfailed := errgroup.WithContext(context.Background())
	g.SetLimit(mostProbes)
	for _, t := range targets {
		for _, port := range t.ports {
			g.Go(func() error {
				if unfailed.Err() != nil {
					return nil
				}
				from, to := netip.AddrPortFrom(t.from, port), netip.AddrPortFrom(t.to, port)
				switch got := probe(to); {
				case got == accepted || got >= probe(from):
					return nil
				case got == refused:
					return fmt.Errorf("%s accepts connections at %v, but not at %v: let it listen on all addresses", t.service, from, to)
				}
				return fmt.Errorf("%s answers at %v, but not at %v", t.service, from, to)
			})
		}
	}
	return g.Wait()
}
