package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// passEvery is short, because the services are down meanwhile.
	passEvery = 100 * time.Millisecond
	// patience is how long an attempt may stall before services stop waiting for their servers. The guess of those may be wrong.
	patience = 30 * time.Second
	// stableTime is how long the same tasks have to run. It is Docker's default for monitoring an update.
	stableTime = 5 * time.Second
)

// ErrUnfinished means that a group is neither moved nor as it was, so its services may be stopped.
var ErrUnfinished = errors.New("the move is unfinished")

// RunInPlace moves the groups of a plan without refusals, one after the other. It undoes a group whose services do not come back,
// and stops there.
func (m *Migration) RunInPlace(ctx context.Context, approved *Plan) error {
	for _, g := range approved.Groups {
		if !g.Unfinished {
			if err := m.begin(ctx, g.Networks); err != nil {
				return err
			}
		}
		if err := m.moveGroup(ctx, strings.Join(g.Networks, ", ")); err != nil {
			return err
		}
	}
	for _, step := range approved.Steps {
		if step.Action != Forget {
			continue
		}
		if err := m.changeLedger(ctx, func(l ledger) ledger { delete(l.moved, step.Name); return l }); err != nil {
			return err
		}
		m.report("The network %s no longer counts as moved.", step.Name)
	}
	return nil
}

// begin checks a group again, and saves it. The services of an earlier group may have upset it, so it gets time to settle.
func (m *Migration) begin(ctx context.Context, networks []string) error {
	o := m.Options
	o.Networks = networks
	err := retry(ctx, min(m.Timeout, settleTime), func() error {
		s, err := m.readInPlace(ctx, networks)
		if err != nil || s.ledger.moving != nil { // the Swarm has saved it, and its answer was lost
			return err
		}
		if refusals := planInPlace(s, o).Refusals; len(refusals) > 0 {
			return errors.New(strings.Join(refusals, "\n"))
		}
		p := newPlanner(s, o)
		if len(p.moves) != len(networks) {
			return errors.New("something else has replaced a network: pause deployments")
		}
		r := p.recordOf(networks)
		r.Before, err = m.observeGroup(ctx, s, r, r.origin())
		if err != nil {
			return fmt.Errorf("%w; run the command as root on the engine's host, or skip the checks with --no-check", err)
		}
		return m.writeLedger(ctx, s, ledger{moving: r, moved: s.ledger.moved})
	})
	if err != nil {
		return fmt.Errorf("the move of %s has not begun: %w", strings.Join(networks, ", "), err)
	}
	return nil
}

func (m *Migration) readInPlace(ctx context.Context, networks []string) (*snapshot, error) {
	s, err := m.read(ctx)
	if err != nil {
		return nil, err
	}
	return s, m.readGuests(ctx, s, networks)
}

// observeGroup looks at the networks of a record while they have a driver.
func (m *Migration) observeGroup(ctx context.Context, s *snapshot, r *record, driver string) (*observation, error) {
	p := m.plannerAfterwards(s, r.names())
	p.Rollback = driver == overlayDriver
	return m.observe(ctx, p, destinations)
}

// moveGroup brings the unfinished group to the wanted driver, or else back to its own.
func (m *Migration) moveGroup(ctx context.Context, title string) error {
	s, err := m.readPatiently(ctx)
	if err != nil {
		return errors.Join(ErrUnfinished, err)
	}
	r := s.ledger.moving
	if r == nil {
		return errors.New("something else has ended the move of " + title)
	}
	driver := m.driver()
	m.report("Moving %s to the driver %s.", title, driver)
	failure := m.attempt(ctx, r, driver)
	if failure != nil {
		failure = fmt.Errorf("the services of %s have not come back, because %w", title, failure)
	}
	if failure != nil && ctx.Err() == nil && driver != r.origin() {
		m.report("Undoing the move: %v.", failure)
		driver = r.origin()
		if err := m.attempt(ctx, r, driver); err != nil {
			failure = fmt.Errorf("%w; they have not come back on the previous driver either, because %w", failure, err)
		} else {
			failure = fmt.Errorf("%w; the move is undone, and they run as before", failure)
		}
	}
	if ctx.Err() != nil {
		return errors.Join(ErrUnfinished, ctx.Err())
	}
	if err := m.finish(ctx, r, driver); err != nil {
		return errors.Join(ErrUnfinished, cmp.Or(failure, err))
	}
	return failure
}

// attempt returns when the services of a group run on a driver, and answer as they did before.
func (m *Migration) attempt(ctx context.Context, r *record, driver string) error {
	began := time.Now()
	a := &attempt{options: m.Options, driver: driver, created: map[string]bool{}}
	stable, err := m.follow(ctx, r, a)
	if err != nil {
		return err
	}
	m.report("All services run again. That took %.0f s.", stable.Sub(began).Seconds())
	if m.NoCheck || r.Before == nil {
		return nil
	}
	return m.compare(ctx, m.Timeout, r.Before, func(s *snapshot) (*observation, error) {
		if driver != overlayDriver {
			if err := m.checkAllRegistered(ctx, m.plannerAfterwards(s, r.names())); err != nil {
				return nil, err
			}
		}
		return m.observeGroup(ctx, s, r, driver)
	})
}

// finish starts the jobs, and ends the move. It fails while a service still needs the record to get its spec back.
func (m *Migration) finish(ctx context.Context, r *record, driver string) error {
	a := &attempt{options: m.Options, driver: driver, created: map[string]bool{}, impatient: true, jobs: true}
	err := retry(ctx, min(m.Timeout, placeTime), func() error {
		s, o, err := m.pass(ctx, r, a)
		if err != nil {
			return err
		}
		if o.progress < 0 || len(o.updates)+len(o.connect) > 0 || slices.ContainsFunc(s.services, (*service).isMarked) {
			return cmp.Or(o.waiting, errNotYet)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return m.changeLedger(ctx, func(l ledger) ledger { return l.finished(driver) })
}

// follow runs passes until the same tasks have run for stableTime with nothing to wait for, and returns since when they have.
// It fails if the attempt stalls for the timeout.
func (m *Migration) follow(ctx context.Context, r *record, a *attempt) (stable time.Time, err error) {
	var serving []string
	best, progressed, limit := math.MinInt, time.Now(), m.Timeout
	loop.Until(ctx, passEvery, func() bool {
		var s *snapshot
		var o *orders
		s, o, err = m.pass(ctx, r, a)
		if err == nil { // an error may end with an election
			slices.Sort(o.serving)
			if o.waiting != nil || stable.IsZero() || !slices.Equal(o.serving, serving) {
				stable, serving = time.Now(), o.serving
			}
			if o.progress > best {
				best, progressed = o.progress, time.Now()
			}
			if o.waiting == nil && time.Since(stable) >= stableTime {
				return true
			}
			err, limit = cmp.Or(o.waiting, errors.New("their tasks keep restarting")), m.Timeout+stableTime
			if o.progress < 0 {
				limit += s.longestGrace(r)
			}
		}
		a.impatient = time.Since(progressed) > min(patience, m.Timeout/2)
		if time.Since(progressed) <= limit {
			return false
		}
		err = fmt.Errorf("%w after %v without progress (--timeout)", err, m.Timeout)
		return true
	})
	return stable, cmp.Or(ctx.Err(), err)
}

// pass reads the Swarm, and applies the next orders.
func (m *Migration) pass(ctx context.Context, r *record, a *attempt) (*snapshot, *orders, error) {
	s, err := m.readSwarm(ctx, m.self)
	if err == nil {
		err = m.readGuests(ctx, s, r.names())
	}
	if err != nil {
		return nil, nil, err
	}
	if s.ledger.moving == nil {
		return nil, nil, errors.New("something else has removed the record of the move")
	}
	o := next(s, a)
	return s, o, m.apply(ctx, s, a, o)
}

// apply carries out orders. After a failure it goes on with those that do not depend on it.
func (m *Migration) apply(ctx context.Context, s *snapshot, a *attempt, o *orders) error {
	if o.save != nil {
		if err := m.writeLedger(ctx, s, ledger{moving: o.save, moved: s.ledger.moved}); err != nil {
			return err
		}
	}
	if len(holdChanges(s.nodes, o.pause)) > 0 {
		if err := m.pauseOnly(ctx, o.pause); err != nil {
			return err
		}
	}
	var errs []error
	note := func(err error, what, news string) {
		if err != nil {
			errs = append(errs, fmt.Errorf("the engine does not %s: %w", what, err))
		} else if news != "" {
			m.report("%s", news)
		}
	}
	var placing []update
	for _, u := range o.updates {
		d, _ := u.edit.apply(&u.service.Spec)
		// An interrupt must not cut off the answer, or a task might be left to place after the nodes are active again.
		err := m.Docker.UpdateService(context.WithoutCancel(ctx), u.service.ID, u.service.Version.Index, d)
		note(err, "update the service "+u.service.Spec.Name, u.news)
		if err == nil && u.places > 0 {
			placing = append(placing, u)
		}
	}
	for _, u := range placing {
		m.awaitPlacement(ctx, u.service.ID, placeTime, func(s *service) bool { return s.count((*task).scheduled) >= u.places })
	}
	for _, c := range o.disconnect {
		what := fmt.Sprintf("the container %s from %s", c.container.name, c.network.Name)
		note(m.Docker.Disconnect(ctx, c.network.Name, c.container.id), "disconnect "+what, "Disconnected "+what+".")
	}
	for _, n := range o.remove {
		if err := m.Docker.RemoveNetwork(ctx, n.ID); !dockerapi.IsNotFound(err) { // this engine may list its own copy for a moment
			note(err, "remove the network "+n.Name, "")
		}
	}
	for _, n := range o.create {
		a.created[n.Name] = true
		note(m.Docker.CreateNetwork(ctx, n), "create the network "+n.Name, fmt.Sprintf("Created %s with the driver %s.", n.Name, n.Driver))
	}
	for _, c := range o.connect {
		what := fmt.Sprintf("the container %s to %s", c.container.name, c.network.Name)
		target := c.network.Name // Docker stores it for a stopped container
		if c.container.running {
			target = connectTarget(c.network)
		}
		note(m.Docker.Connect(ctx, target, c.container.id, c.settings), "connect "+what, "Connected "+what+".")
	}
	return cmp.Or(errs...)
}
