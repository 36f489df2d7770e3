package migrate

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	pollEvery = 500 * time.Millisecond
	// daemonTime bounds a question to overlayd.
	daemonTime = 15 * time.Second
	// settleTime is how long a check, a network, or one task of an earlier update may take.
	settleTime = 45 * time.Second
	// mostWaits is how often a run waits for one service that keeps losing tasks.
	mostWaits = 3
)

// Migration moves services between networks.
type Migration struct {
	Options
	Docker  dockerapi.Client
	Cluster *api.Client
	// Parallel is the number of services that update at the same time.
	Parallel int
	// Timeout is how long an update may go without progress, beyond the service's own delay and monitoring period.
	Timeout time.Duration
	// Report gets a sentence when a step starts or ends. Calls do not overlap.
	Report func(text string)

	reporting sync.Mutex
	self      engine // as Lock has read it; asking again is slow
}

func (m *Migration) report(format string, args ...any) {
	m.reporting.Lock()
	defer m.reporting.Unlock()
	m.Report(fmt.Sprintf(format, args...))
}

// Plan returns the remaining steps, and changes nothing.
func (m *Migration) Plan(ctx context.Context) (*Plan, error) {
	s, err := m.read(ctx)
	if err != nil {
		return nil, err
	}
	m.InPlace = m.InPlace || m.Rollback && s.rollsBackInPlace()
	planFor := plan
	if m.InPlace {
		planFor = planInPlace
		if err := m.readGuests(ctx, s, s.swarmNetworks()); err != nil {
			return nil, err
		}
	}
	if p := planFor(s, m.Options); len(p.Steps) == 0 || s.ledger.moving != nil { // neither depends on the underlay
		return p, nil
	}
	s.underlay, err = m.readUnderlay(ctx, s)
	if err != nil {
		return nil, err
	}
	return planFor(s, m.Options), nil
}

// Run moves the networks of a plan without refusals. It plans again after each group of steps, so a service that appears meanwhile
// moves too. At the end it compares the running system with what it found at the start. It returns the last plan, whose warnings are
// those that still apply.
func (m *Migration) Run(ctx context.Context, approved *Plan) (*Plan, error) {
	o := m.Options
	o.Networks, o.Subnets = nil, map[string]netip.Prefix{}
	for _, n := range approved.Networks {
		o.Networks = append(o.Networks, n.From)
		o.Subnets[n.From], _ = netip.ParsePrefix(n.Subnet) // an existing network may have none yet
	}
	before, err := m.observeSources(ctx, o)
	if err != nil {
		return nil, err
	}
	last, err := m.runSteps(ctx, o)
	if err != nil || m.NoCheck {
		return last, err
	}
	return last, m.verify(ctx, before)
}

// readPatiently outlasts an election in the Swarm.
func (m *Migration) readPatiently(ctx context.Context) (s *snapshot, err error) {
	err = retry(ctx, m.Timeout, func() error {
		s, err = m.read(ctx)
		return err
	})
	return s, err
}

func (m *Migration) runSteps(ctx context.Context, o Options) (*Plan, error) {
	done := history{}
	for {
		s, err := m.readPatiently(ctx)
		if err != nil {
			return nil, err
		}
		p := plan(s, o)
		group, err := done.next(p)
		if err != nil || len(group) == 0 {
			return p, err
		}
		if err := m.runGroup(ctx, group); err != nil || group[0].Action == Remove { // that leaves nothing to plan for
			return p, err
		}
		o.NoCheck = m.NoCheck || group[0].Action == Check || o.NoCheck && group[0].Action != Attach
	}
}

// history counts the steps of one run.
type history map[[3]string]int

// next returns the first group of a plan. It fails if another program works against the migration.
func (h history) next(p *Plan) (group []Step, err error) {
	if len(p.Refusals) > 0 {
		return nil, errors.New(strings.Join(p.Refusals, "\n"))
	}
	for _, s := range p.Steps {
		if s.Group != p.Steps[0].Group {
			break
		}
		key := [3]string{string(s.Action), s.Name}
		if s.move != nil {
			key[2] = s.move.to.Name
		}
		h[key]++
		if h[key] > 1 && s.edit != nil && !s.waits {
			return nil, fmt.Errorf("something else has changed the networks or labels of %s back: pause deployments and other migrations",
				s.Name)
		} else if h[key] > mostWaits && s.Action != Check {
			return nil, fmt.Errorf("the step \"%s %s\" does not last: check `docker service ps` and `docker network ls`", s.Action, s.Name)
		}
		group = append(group, s)
	}
	return group, nil
}

// runGroup starts no step after a failure, and lets the running ones end.
func (m *Migration) runGroup(ctx context.Context, steps []Step) error {
	g, unfailed := errgroup.WithContext(ctx)
	g.SetLimit(m.Parallel)
	errs := make([]error, len(steps))
	for i := range steps {
		g.Go(func() error {
			if unfailed.Err() == nil {
				errs[i] = m.run(ctx, &steps[i])
			}
			return errs[i]
		})
	}
	_ = g.Wait()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return errors.Join(errs...)
}

func (m *Migration) run(ctx context.Context, s *Step) error {
	switch s.Action {
	case Create:
		return m.create(ctx, &s.move.to)
	case Connect:
		return m.connect(ctx, s.container, s.move)
	case Check:
		return m.check(ctx, s.move)
	case Disconnect:
		if err := m.Docker.Disconnect(ctx, s.move.from.Name, s.container.id); err != nil && !dockerapi.IsNotFound(err) {
			return fmt.Errorf("disconnect the container %s from %s: %w", s.Name, s.move.from.Name, err)
		}
		m.report("Disconnected the container %s from %s.", s.Name, s.move.from.Name)
		return nil
	case Remove:
		return m.remove(ctx, &s.move.from)
	}
	return m.update(ctx, s)
}

var errNotYet = errors.New("the Swarm has not finished the change")

// retry calls f until it succeeds, or returns its last error after the limit.
func retry(ctx context.Context, limit time.Duration, f func() error) (err error) {
	end := time.Now().Add(limit)
	if !loop.Until(ctx, pollEvery, func() bool { err = f(); return err == nil || time.Now().After(end) }) {
		return ctx.Err()
	}
	return err
}

func (m *Migration) create(ctx context.Context, n *dockerapi.Network) error {
	if n.ID == "" {
		if err := m.Docker.CreateNetwork(ctx, *n); err != nil {
			return fmt.Errorf("create the network %s: %w", n.Name, err)
		}
	}
	if err := retry(ctx, min(m.Timeout, settleTime), func() error {
		var there dockerapi.Network
		if err := m.Docker.Get(ctx, "/networks/"+n.Name+"?scope=swarm", &there); err != nil {
			return err
		} else if there.Driver == "" || len(there.Subnets()) == 0 {
			return errors.New("the Swarm has not allocated it: see the log of dockerd on the leader")
		} else if m.Rollback {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, daemonTime)
		defer cancel()
		res, err := m.Cluster.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
		if err == nil && !adopted(res.Networks, n.Name) {
			return errors.New("overlayd has not added it to the cluster: `overlayctl doctor --cluster` says why")
		}
		return err
	}); err != nil {
		return fmt.Errorf("the network %s is not usable, because %w", n.Name, err)
	}
	m.report("Created the network %s.", n.Name)
	return nil
}

// remove retries, because the Swarm counts a task that is shutting down as a user.
func (m *Migration) remove(ctx context.Context, n *dockerapi.Network) error {
	if err := retry(ctx, min(m.Timeout, settleTime), func() error {
		if err := m.Docker.RemoveNetwork(ctx, n.ID); !dockerapi.IsNotFound(err) {
			return err
		}
		return nil
	}); err != nil {
		return fmt.Errorf("all services are back, but the network %s cannot be removed: %w", n.Name, err)
	}
	m.report("Removed the network %s.", n.Name)
	return nil
}

// connect attaches a local container. Only its own engine can attach any other, so it waits for the operator.
func (m *Migration) connect(ctx context.Context, c *container, to *move) error {
	if c.local {
		settings := c.settings(to.from.Name)
		settings.IPAMConfig = nil // the twin has another subnet
		if err := m.Docker.Connect(ctx, connectTarget(&to.to), c.id, settings); err != nil {
			return fmt.Errorf("connect the container %s to %s: %w", c.name, to.to.Name, err)
		}
	} else {
		m.report("Waiting for you to run `%s` on %s. Add --alias for each of its aliases.", connectCommand(c, to), c.host)
		if err := retry(ctx, m.Timeout, func() error {
			var attachments []task
			query := dockerapi.Filters(map[string][]string{"runtime": {"attachment"}})
			if err := m.Docker.Get(ctx, "/tasks?"+query, &attachments); err != nil {
				return err
			}
			on := func(network string) bool {
				return slices.ContainsFunc(attachments, func(t task) bool {
					return t.Spec.NetworkAttachmentSpec.ContainerID == c.id && !t.ended() && t.on(network)
				})
			}
			if on(to.from.ID) && !on(to.to.ID) {
				return fmt.Errorf("the container %s would lose its servers: run `%s` on %s, or stop it",
					c.name, connectCommand(c, to), c.host)
			}
			return nil
		}); err != nil {
			return err
		}
	}
	m.report("The container %s is ready for %s.", c.name, to.to.Name)
	return nil
}
