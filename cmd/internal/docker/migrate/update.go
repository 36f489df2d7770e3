package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/internal/loop"
)

// update runs the step of a service. If its tasks do not converge, the service gets its previous spec back.
func (m *Migration) update(ctx context.Context, step *Step) error {
	if step.service.updating() && !step.waits {
		m.report("Waiting for the current update of %s.", step.Name)
		m.yield(ctx, step.service.ID)
	}
	if step.moved != nil {
		m.report(map[Action]string{Attach: "Attaching %s.", Switch: "Switching %s.", Detach: "Detaching %s."}[step.Action], step.Name)
	}
	before, after, err := m.writeHeld(ctx, step, step.edit, step.moved)
	if err == nil && step.moved != nil {
		err = m.converge(ctx, step.service.ID, step.edit, step.moved)
		if err != nil && !dockerapi.IsNotFound(err) && ctx.Err() == nil {
			return fmt.Errorf("the service %s did not converge, because %w; %s", step.Name, err, m.undo(ctx, step, before, after))
		}
	}
	switch {
	case dockerapi.IsNotFound(err) && strings.Contains(err.Error(), step.service.ID):
		m.report("The service %s was removed meanwhile.", step.Name)
	case err != nil:
		return fmt.Errorf("update the service %s: %w", step.Name, err)
	default:
		m.report(map[Action]string{
			Attach: "%s runs on both networks.", Detach: "%s has moved.", Rerun: "The job %s has moved, and runs again.",
			Relabel: "Traefik's label of %s names the new network.", Unlabel: "Removed the temporary label of %s.",
			Switch: "%s has moved.", Suspend: "%s has no label for Traefik's network until Traefik has moved.",
			Release: "Removed the temporary constraints of %s.",
		}[step.Action], step.Name)
	}
	return nil
}

// yield waits for an update in progress, unless it stalls. An update that replaces another can leave a task stopped for a minute,
// because the Swarm waits for a successor that it never started.
func (m *Migration) yield(ctx context.Context, id string) {
	seen, progressed := map[string]bool{}, time.Now()
	loop.Until(ctx, pollEvery, func() bool {
		s, err := m.readService(ctx, id)
		if err != nil {
			return true // write reports it
		}
		for _, t := range s.tasks {
			// An update runs each replica once before and once after. More tasks come from crashes, and are no progress.
			if t.serving() && !seen[t.ID] && len(seen) < 2*s.replicas() {
				seen[t.ID], progressed = true, time.Now()
			}
		}
		return !s.updating() || time.Since(progressed) > min(m.Timeout, settleTime)+s.Spec.update().Delay
	})
}

// writeHeld is write for a step. If the edit replaces tasks, it pauses the step's nodes until each task with the change has its node.
func (m *Migration) writeHeld(ctx context.Context, step *Step, e edit, changed func(*task) bool) (before, after *service, err error) {
	id := step.service.ID
	if changed == nil {
		return m.write(ctx, id, e, false)
	}
	if err := m.pauseOnly(ctx, step.pause); err != nil {
		return nil, nil, err
	}
	if len(step.pause) == 0 {
		return m.write(ctx, id, e, true)
	}
	before, after, err = m.write(context.WithoutCancel(ctx), id, e, true)
	if err == nil {
		u := after.Spec.update()
		limit := time.Duration(max(1, after.replicas())) * (m.Timeout + u.Delay)
		m.awaitPlacement(ctx, id, limit, func(s *service) bool {
			hasEnded := s.paused() || e.changes(&s.Spec) && !s.updating() // the Swarm has rolled it back, or somebody has deployed it
			return hasEnded || s.count(func(t *task) bool { return t.placed() && changed(t) }) >= s.replicas()
		})
	}
	return before, after, errors.Join(err, m.pauseOnly(context.WithoutCancel(ctx), nil))
}

// write edits the current spec of a service, and returns the service before and after that. resume continues a paused update.
func (m *Migration) write(ctx context.Context, id string, e edit, resume bool) (before, after *service, err error) {
	end := time.Now().Add(m.Timeout)
	loop.Until(ctx, pollEvery, func() bool {
		before = new(service)
		err = m.Docker.Get(ctx, "/services/"+id, before)
		if err != nil {
			return true
		}
		if d, changed := e.apply(&before.Spec); changed || resume && before.paused() {
			err = m.Docker.UpdateService(ctx, id, before.Version.Index, d)
		}
		return !dockerapi.IsOutOfSequence(err) || time.Now().After(end)
	})
	after = new(service)
	if err == nil {
		err = m.Docker.Get(ctx, "/services/"+id, after)
	}
	return before, after, err
}

func (m *Migration) readService(ctx context.Context, id string) (*service, error) {
	var s service
	var nodes []node
	if err := m.Docker.Get(ctx, "/services/"+id, &s); err != nil {
		return nil, err
	}
	ofService := dockerapi.Filters(map[string][]string{"service": {id}})
	err := errors.Join(m.Docker.Get(ctx, "/tasks?"+ofService, &s.tasks), m.Docker.Get(ctx, "/nodes", &nodes))
	s.tasks = onLiveNodes(s.tasks, nodes)
	return &s, err
}

// converge waits until all tasks run with a change. Each further task that does restarts the timeout.
func (m *Migration) converge(ctx context.Context, id string, e edit, moved func(*task) bool) (err error) {
	best, progressed, limit := 0, time.Now(), m.Timeout
	if !loop.Until(ctx, pollEvery, func() bool {
		var s *service
		final := false
		s, err = m.readService(ctx, id)
		if err == nil { // other errors may end with an election
			if n := s.count(func(t *task) bool { return t.serving() && moved(t) }); n > best {
				best, progressed = n, time.Now()
			}
			u := s.Spec.update()
			limit = m.Timeout + u.Delay + max(u.Delay, u.Monitor)
			final, err = judge(s, e, moved)
		}
		if !final && time.Since(progressed) > limit {
			final, err = true, fmt.Errorf("%w after %v without progress (--timeout)", err, m.Timeout)
		}
		return final || dockerapi.IsNotFound(err)
	}) {
		return ctx.Err()
	}
	return err
}

// judge says why a service lacks a change, and whether waiting is pointless.
func judge(s *service, e edit, moved func(*task) bool) (final bool, err error) {
	switch {
	case e.changes(&s.Spec) && strings.HasPrefix(s.UpdateStatus.State, "rollback"):
		return !s.updating(), errors.New("the Swarm rolled its update back" + s.lastFailure())
	case e.changes(&s.Spec):
		return true, errors.New("something else has changed its networks back")
	case s.paused():
		return true, errors.New("its update is paused" + s.lastFailure())
	case s.unsettled() != nil:
		return false, s.unsettled()
	}
	if n := s.count(func(t *task) bool { return t.active() && !moved(t) }); n > 0 {
		return false, fmt.Errorf("%d of its tasks still have the previous networks", n)
	}
	return true, nil
}

// undo restores a spec unless another update has followed, and describes the result. It uses the service's update order, which a
// rollback of the Swarm would not.
func (m *Migration) undo(ctx context.Context, step *Step, before, after *service) string {
	name := before.Spec.Name
	advice := "see `docker service ps --no-trunc " + name + "`"
	if bytes.Equal(before.Spec.raw, after.Spec.raw) {
		return advice
	}
	var now service
	if err := m.Docker.Get(ctx, "/services/"+before.ID, &now); err == nil && !bytes.Equal(now.Spec.raw, after.Spec.raw) {
		return advice
	}
	m.report("%s did not converge. Restoring its previous spec.", name)
	previous := func(s *spec, d document) {
		if bytes.Equal(s.raw, after.Spec.raw) {
			clear(d)
			maps.Copy(d, before.Spec.document())
		}
	}
	asBefore := func(t *task) bool {
		for _, at := range slices.Concat(before.Spec.networks(), after.Spec.networks()) {
			if t.on(at.Target) != before.Spec.on(at.Target) {
				return false
			}
		}
		return true
	}
	if _, _, err := m.writeHeld(ctx, step, previous, asBefore); err != nil {
		return fmt.Sprintf("its previous spec could not be restored (%v): %s", err, advice)
	}
	if err := m.converge(ctx, before.ID, unchanged, asBefore); err != nil {
		return fmt.Sprintf("it has its previous spec again, but %v: %s", err, advice)
	}
	return "it runs with its previous spec again: " + advice
}
