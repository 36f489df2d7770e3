package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// ErrNotKept means that all steps are done, and that something which held before does not hold now.
var ErrNotKept = errors.New("the services have moved, but not all is as before")

// observation is what the running system shows of the invariants. It lacks what cannot be seen from this host.
// A record stores its exported fields.
type observation struct {
	networks  []string          // the names of the destinations
	homes     map[string]string // by service; see service.homes
	Answers   map[string]answer // by a description of the port
	Encrypted map[string]bool   // by a description of the network
}

// side is the sources or the destinations of the moves.
type side bool

const sources, destinations side = false, true

// observe looks at one side of the moves.
func (m *Migration) observe(ctx context.Context, p *planner, at side) (*observation, error) {
	o := &observation{homes: map[string]string{}, Answers: map[string]answer{}, Encrypted: map[string]bool{}}
	for _, x := range p.moves {
		o.networks = append(o.networks, x.to.Name)
	}
	for _, s := range p.affected {
		homes := s.homes()
		if len(homes) > 0 && s.needsEachHome() && !p.accepts(dataKind, s.Spec.Name) {
			o.homes[s.Spec.Name] = p.hostnames(homes)
		}
	}
	if m.NoCheck {
		return o, nil
	}
	for _, x := range p.moves {
		subject := "the network " + x.to.Name
		if at == sources {
			x.from, x.to = x.to, x.from
		}
		o.Encrypted[subject] = p.isEncrypted(&x.to)
		err := m.probeTasks(ctx, p.targets(&x), subject, o.Answers)
		if err != nil {
			return nil, fmt.Errorf("the tasks on %s cannot be probed: %w", x.to.Name, err)
		}
	}
	onOverlayd := (at == destinations) != p.Rollback
	m.observeMesh(ctx, p, onOverlayd, o)
	return o, nil
}

// observeSources reads the tasks again for each attempt, because one may have been replaced.
func (m *Migration) observeSources(ctx context.Context, o Options) (before *observation, err error) {
	err = retry(ctx, min(m.Timeout, settleTime), func() error {
		s, err := m.readPatiently(ctx)
		if err != nil {
			return err
		}
		before, err = m.observe(ctx, newPlanner(s, o), sources)
		if err != nil {
			return fmt.Errorf("%w; run the command as root on the engine's host, or skip the checks with --no-check", err)
		}
		return nil
	})
	return before, err
}

// isEncrypted asks overlayd about its own networks.
func (p *planner) isEncrypted(n *dockerapi.Network) bool {
	for _, ours := range p.cluster.networks {
		if ours.DockerName == n.Name {
			return ours.Encrypted
		}
	}
	return n.Encrypted()
}

// probeTasks records the worst answer of each service's tasks for each of its ports.
func (m *Migration) probeTasks(ctx context.Context, targets []target, network string, answers map[string]answer) error {
	targets, _ = withoutPolicies(targets)
	ns, err := m.enter(ctx, targets)
	if errors.Is(err, errNoLocalTask) { // the step "check" has other ways
		return nil
	}
	if err != nil {
		return err
	}
	defer ns.Close()
	var (
		probing errgroup.Group
		mu      sync.Mutex
	)
	probing.SetLimit(mostProbes)
	for _, t := range targets {
		for _, port := range t.ports {
			probing.Go(func() error {
				got := probe(ctx, ns, netip.AddrPortFrom(t.to, port))
				subject := fmt.Sprintf("port %d of %s on %s", port, t.service, network)
				mu.Lock()
				defer mu.Unlock()
				if worst, known := answers[subject]; !known || got < worst {
					answers[subject] = got
				}
				return nil
			})
		}
	}
	return probing.Wait()
}

// observeMesh connects to the published TCP ports on this host.
func (m *Migration) observeMesh(ctx context.Context, p *planner, onOverlayd bool, o *observation) {
	host := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	for _, s := range p.affected {
		if s.job() || s.replicas() == 0 || p.isPoliced(s) {
			continue
		}
		for _, x := range s.Spec.meshPorts() {
			if x.Protocol == "tcp" && x.PublishedPort != 0 {
				subject := fmt.Sprintf("the published port %d of %s", x.PublishedPort, s.Spec.Name)
				o.Answers[subject] = dial(ctx, netip.AddrPortFrom(host, x.PublishedPort))
			}
		}
	}
	publishes := slices.ContainsFunc(p.affected, func(s *service) bool { return len(s.Spec.meshPorts()) > 0 })
	if !publishes || p.accepts(encryptionKind, "ingress") {
		return
	}
	encrypted := dockerapi.EncryptsIngress(p.networks)
	if onOverlayd {
		encrypted = p.cluster.ingress().GetEncrypted()
	}
	o.Encrypted["the routing mesh"] = encrypted
}

// losses lists what was true in one observation, and is seen to be false in a later one. It also returns how much it has compared.
func losses(before, after *observation) (lost []string, compared int) {
	for _, name := range slices.Sorted(maps.Keys(before.homes)) {
		now, seen := after.homes[name]
		if !seen {
			continue
		}
		compared++
		if now != before.homes[name] {
			lost = append(lost, fmt.Sprintf("%s has its data or host ports on %s, and runs on %s", name, before.homes[name], now))
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(before.Answers)) {
		now, seen := after.Answers[subject]
		if !seen || before.Answers[subject] == silent {
			continue
		}
		compared++
		if now < before.Answers[subject] {
			lost = append(lost, subject+" answered before, and does not now")
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(before.Encrypted)) {
		now, seen := after.Encrypted[subject]
		if !seen || !before.Encrypted[subject] {
			continue
		}
		compared++
		if !now {
			lost = append(lost, subject+" is not encrypted")
		}
	}
	return lost, compared
}

// verify compares the running system with how it was before the move. It waits for tasks that are still starting.
func (m *Migration) verify(ctx context.Context, before *observation) error {
	err := m.compare(ctx, min(m.Timeout, settleTime), before, func(s *snapshot) (*observation, error) {
		p := m.plannerAfterwards(s, before.networks)
		if !m.Rollback {
			if err := m.checkAllRegistered(ctx, p); err != nil {
				return nil, err
			}
		}
		return m.observe(ctx, p, destinations)
	})
	if err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("%w: %w; run `overlayctl doctor --cluster`", ErrNotKept, err))
	}
	return nil
}

func (m *Migration) checkAllRegistered(ctx context.Context, p *planner) error {
	for _, x := range p.moves {
		if err := m.checkRegistered(ctx, x.to.Name, p.targets(&x)); err != nil {
			return err
		}
	}
	return nil
}

type observer func(*snapshot) (*observation, error)

// compare observes the system until it has lost nothing since an earlier observation, or for a limit.
func (m *Migration) compare(ctx context.Context, limit time.Duration, before *observation, observe observer) error {
	compared := 0
	err := retry(ctx, limit, func() error {
		s, err := m.read(ctx)
		if err != nil {
			return err
		}
		after, err := observe(s)
		if err != nil {
			return err
		}
		var lost []string
		lost, compared = losses(before, after)
		if len(lost) > 0 {
			return errors.New(strings.Join(lost, "; "))
		}
		return nil
	})
	if err == nil && compared > 0 {
		m.report("Compared with the start: no port, place of data or encryption that this host can see has changed (%d checked).", compared)
	}
	return err
}

// plannerAfterwards has a move to each of some networks. It does without the sources, which a rollback has removed.
func (m *Migration) plannerAfterwards(s *snapshot, networks []string) *planner {
	p := &planner{snapshot: s, Options: m.Options}
	for _, name := range networks {
		if n := s.network(name); n != nil {
			p.moves = append(p.moves, move{from: dockerapi.Network{ID: removedID + name}, to: *n})
		}
	}
	p.index()
	return p
}
