package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

var (
	cutOffCheck = &health.Check{
		Level: slog.LevelWarn, Message: "a migration keeps services of the Swarm apart", Name: "swarm_migration", Loss: true,
	}
	migrationCheck = &health.Check{Level: slog.LevelWarn, Message: "a migration of the Swarm is incomplete", Name: "swarm_migration"}
)

// migrationState is what `overlayctl docker migrate` has left in the Swarm.
type migrationState struct {
	ledger map[string]string // the labels of marks.Ledger
	paused []dockerapi.Node  // those with marks.Paused
	err    error
}

func readMigration(ctx context.Context, engine dockerapi.Client) (m migrationState) {
	var ledger struct {
		Spec struct{ Labels map[string]string }
	}
	m.err = engine.Get(ctx, "/configs/"+marks.Ledger, &ledger)
	if dockerapi.IsNotFound(m.err) {
		m.err = nil
	}
	m.ledger = ledger.Spec.Labels
	query := dockerapi.Filters(map[string][]string{"node.label": {marks.Paused}})
	m.err = errors.Join(m.err, engine.Get(ctx, "/nodes?"+query, &m.paused))
	return m
}

// planMigration changes nothing. It reports what only the operator can finish or undo.
func planMigration(w *swarmState, c *changes) {
	c.conflicts.add(migrationCheck, "its state is unknown", w.migration.err)
	if w.migration.ledger[marks.Moving] != "" {
		c.conflicts.add(cutOffCheck, "", errors.New("a move in place is under way, and its services may be stopped: "+
			"unless it still runs, finish it with `overlayctl docker migrate --in-place`, or add --rollback"))
	}
	for _, n := range w.migration.paused {
		if _, marked := n.Spec.Labels[marks.Paused]; !marked || n.Spec.Availability != "pause" { // the operator may have changed it
			continue
		}
		c.conflicts.add(migrationCheck, "the node "+n.Description.Hostname, errors.New("it is paused, and gets no new tasks: "+
			"unless `overlayctl docker migrate` still runs, run it again"))
	}
	for _, n := range w.networks {
		_, moved := w.migration.ledger[marks.Moved+n.Name]
		if moved && n.Driver == "overlay" && w.migration.ledger[marks.Moving] == "" {
			c.conflicts.add(migrationCheck, "the network "+n.Name, fmt.Errorf("it had moved to overlayd, and Docker has created it again "+
				"as an overlay, which enforces no policy: set `driver: %s` in its stack file, "+
				"and run `overlayctl docker migrate --in-place %s`; to keep it so, add --rollback", dockerapi.StackDriver, n.Name))
		}
		c.conflicts.add(cutOffCheck, "", splitBy(w, &n))
	}
}

// splitBy returns an error if some running services are only on a twin, and others only on its original.
func splitBy(w *swarmState, twin *dockerapi.Network) error {
	name := marks.OriginalName(twin)
	i := slices.IndexFunc(w.networks, func(n dockerapi.Network) bool { return n.Name == name })
	if name == "" || i < 0 {
		return nil
	}
	running := map[string]bool{} // a finished job stays on the original
	for _, t := range w.tasks {
		running[t.ServiceID] = running[t.ServiceID] || t.Wanted() && t.Running()
	}
	var behind, ahead []string
	for _, s := range w.services {
		on := func(id string) bool {
			return running[s.ID] && slices.ContainsFunc(s.Networks(), func(at dockerapi.Attachment) bool { return at.Target == id })
		}
		onOriginal, onTwin := on(w.networks[i].ID), on(twin.ID)
		if onOriginal && !onTwin {
			behind = append(behind, s.Spec.Name)
		}
		if onTwin && !onOriginal {
			ahead = append(ahead, s.Spec.Name)
		}
	}
	if len(behind) == 0 || len(ahead) == 0 {
		return nil
	}
	slices.Sort(behind)
	slices.Sort(ahead)
	return fmt.Errorf("the services on %s (%s) do not reach those on %s (%s): "+
		"run `overlayctl docker migrate %[1]s`, and put the entries that it prints into the stack files",
		name, strings.Join(behind, ", "), twin.Name, strings.Join(ahead, ", "))
}
