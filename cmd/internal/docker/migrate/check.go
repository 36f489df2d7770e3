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
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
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

// target is a running task on a network.
type target struct {
	service   string
	node      string     // ID
	balanced  bool       // overlayd serves its service address
	policed   bool       // a network policy may deny probes to or from it
	container string     // ID; "" = it runs on another node
	from, to  netip.Addr // from is valid only if it is on both networks of a move
	ports     []uint16
}

var portLabel = lazyregexp.MustCompile(`(?i)^traefik\.(http|tcp)\.services\..*\.server\.port$`)

// portsOf guesses the TCP ports on which a service listens.
func (p *planner) portsOf(s *service) []uint16 {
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
	if len(ports) == 0 {
		return []uint16{discardPort}
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	return ports[:min(len(ports), mostPorts)]
}

// targets returns the tasks on the destination of a move.
func (p *planner) targets(m *move) (out []target) {
	for _, s := range p.affected {
		x := target{service: s.Spec.Name, balanced: s.Spec.EndpointSpec.Mode != "dnsrr", ports: p.portsOf(s)}
		x.policed = m.to.Driver != overlayDriver && p.isPoliced(s)
		for _, t := range s.tasks {
			x.node, x.container, x.from, x.to = t.NodeID, "", t.address(m.from.ID), t.address(m.to.ID)
			if t.NodeID == p.NodeID {
				x.container = t.Status.ContainerStatus.ContainerID
			}
			if t.serving() && x.to.IsValid() {
				out = append(out, x)
			}
		}
	}
	return out
}

// check reads the tasks again for each attempt, because one may have been replaced.
func (m *Migration) check(ctx context.Context, of *move) error {
	result := ""
	err := retry(ctx, min(m.Timeout, settleTime), func() error {
		s, err := m.read(ctx)
		if err != nil {
			return err
		}
		targets := newPlanner(s, Options{Networks: []string{of.from.Name}, Rollback: m.Rollback}).targets(of)
		targets = slices.DeleteFunc(targets, func(t target) bool { return !t.from.IsValid() })
		result, err = m.checkTargets(ctx, of.to.Name, targets)
		return err
	})
	if err != nil {
		return fmt.Errorf("the check of %s failed, because %w; run `overlayctl doctor --cluster`, or skip the check with --no-check",
			of.to.Name, err)
	}
	if result != "" {
		m.report("%s", result)
	}
	return nil
}

// checkTargets returns a sentence that says what it has observed.
func (m *Migration) checkTargets(ctx context.Context, network string, targets []target) (string, error) {
	if len(targets) == 0 {
		return "", nil
	}
	if !m.Rollback {
		if err := m.checkRegistered(ctx, network, targets); err != nil {
			return "", err
		}
	}
	open, policed := withoutPolicies(targets)
	skipped := ""
	if len(policed) > 0 {
		skipped = " Network policy may deny probes, so these services were not probed: " + strings.Join(policed, ", ") + "."
	}
	if len(open) == 0 {
		return "overlayd lists all tasks on " + network + " as ready." + skipped, nil
	}
	ns, err := m.enter(ctx, open)
	if errors.Is(err, errNoLocalTask) && m.Rollback {
		return "Warning: the tasks on " + network + " were not probed, because none of them runs on this host.", nil
	}
	if errors.Is(err, errNoLocalTask) {
		result, err := m.pingAcross(ctx, network, open)
		return result + skipped, err
	}
	if err != nil {
		return "", err
	}
	defer ns.Close()
	return "All tasks answer on " + network + "." + skipped, probeAll(open, func(to netip.AddrPort) answer { return probe(ctx, ns, to) })
}

// withoutPolicies returns the targets that may be probed, and the names of the other services.
func withoutPolicies(all []target) (open []target, policed []string) {
	for _, t := range all {
		if t.policed {
			policed = append(policed, t.service)
		} else {
			open = append(open, t)
		}
	}
	return open, slices.Compact(policed)
}

// pingAcross serves a manager without tasks. It lets overlayd ping from one task to a task on each other node.
func (m *Migration) pingAcross(ctx context.Context, network string, targets []target) (string, error) {
	first := targets[0]
	reached := map[string]bool{first.node: true}
	for _, t := range targets {
		if reached[t.node] {
			continue
		}
		soon, cancel := context.WithTimeout(ctx, daemonTime)
		res, err := m.Cluster.Explain(soon, &overlaydv1.ExplainRequest{From: first.to.String(), To: t.to.String(), Send: true})
		cancel()
		if err != nil {
			return "", errors.New(api.Message(err))
		}
		if !res.Arrived {
			return "", fmt.Errorf("a ping of %s does not reach %s (see `overlayctl explain --send %v %v`)",
				first.service, t.service, first.to, t.to)
		}
		reached[t.node] = true
	}
	if len(reached) == 1 {
		return "overlayd lists all tasks on " + network + " as ready. They share another host, and were not probed.", nil
	}
	return fmt.Sprintf("Pings pass between the tasks of all %d nodes on %s.", len(reached), network), nil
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

var errNoLocalTask = errors.New("no task runs on this host")

// enter opens the network namespace of a local task. The host itself has no address on a Swarm's network.
func (m *Migration) enter(ctx context.Context, targets []target) (*link.Namespace, error) {
	i := slices.IndexFunc(targets, func(t target) bool { return t.container != "" })
	if i < 0 {
		return nil, errNoLocalTask
	}
	var c inspection
	if err := m.Docker.Get(ctx, "/containers/"+targets[i].container+"/json", &c); err != nil {
		return nil, err
	}
	return link.OpenNamespace(c.NetworkSettings.SandboxKey)
}

// answer is the result of a TCP connection attempt. Higher is better. A record stores the values.
type answer int

const (
	silent answer = iota
	refused
	accepted
)

func probe(ctx context.Context, ns *link.Namespace, to netip.AddrPort) answer {
	got := silent
	_ = ns.Do(func() error { // a namespace that cannot be entered gets no answer
		got = dial(ctx, to)
		return nil
	})
	return got
}

func dial(ctx context.Context, to netip.AddrPort) answer {
	c, err := (&net.Dialer{Timeout: probeTime}).DialContext(ctx, "tcp", to.String())
	if errors.Is(err, syscall.ECONNREFUSED) {
		return refused
	}
	if err != nil {
		return silent
	}
	_ = c.Close() // nothing was sent
	return accepted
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
