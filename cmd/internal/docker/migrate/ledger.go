package migrate

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
)

// recordFormat is the version of record and its parts, whose JSON is stored in the Swarm.
const recordFormat = 1

// record is what a move in place saves before it changes a group. It does not say which way the move goes, or how far it has got.
type record struct {
	Format   int
	Networks []dockerapi.Network // as they were; all had the same driver
	Members  []member
	Guests   []guest
	Before   *observation
}

// member is a service on the networks of a record.
type member struct {
	ID, Name string
	Spec     savedSpec
	Job      bool     // it runs again when it gets its spec back
	Serving  int      // the number of its tasks that ran
	Homes    []string // the node of each task that has to return there, in the order of their slots
	After    []string // the IDs of the services that should run before it starts
}

// savedSpec has the fields that a stop changes. All others stay in the service, where an operator can still change them.
type savedSpec struct {
	Replicas  int             // of a replicated service
	Placement json.RawMessage `json:",omitempty"` // of any other
	Networks  json.RawMessage // those of the group have their names as targets
}

// guest is a container of `docker run` on the networks of a record.
type guest struct {
	ID, Name  string
	Node      string // ID
	CreatedOn string // the name of its first network
	Networks  map[string]dockerapi.Endpoint
}

func (r *record) names() (out []string) {
	for _, n := range r.Networks {
		out = append(out, n.Name)
	}
	return out
}

// origin returns the driver that the networks had.
func (r *record) origin() string { return r.Networks[0].Driver }

// ledger is the content of the config marks.Ledger.
type ledger struct {
	moving *record                      // nil = no move is unfinished
	moved  map[string]map[string]string // the options that only Docker's overlay knows, by the network's name
}

func findConfig(all []config, name string) *config {
	if i := slices.IndexFunc(all, func(c config) bool { return c.Spec.Name == name }); i >= 0 {
		return &all[i]
	}
	return nil
}

// parseLedger takes nil for a config that does not exist.
func parseLedger(c *config) (ledger, error) {
	l := ledger{moved: map[string]map[string]string{}}
	if c == nil {
		return l, nil
	}
	damaged := func(key string, err error) (ledger, error) {
		return ledger{}, fmt.Errorf("the label %s of the Swarm config %s cannot be read: %w; "+
			"use the overlayctl that has written it, or see `docker config inspect %[2]s`", key, marks.Ledger, err)
	}
	for key, value := range c.Spec.Labels {
		name, isMoved := strings.CutPrefix(key, marks.Moved)
		if !isMoved {
			continue
		}
		var options map[string]string
		if err := json.Unmarshal([]byte(value), &options); err != nil {
			return damaged(key, err)
		}
		l.moved[name] = options
	}
	text, unfinished := c.Spec.Labels[marks.Moving]
	if !unfinished {
		return l, nil
	}
	l.moving = new(record)
	if err := json.Unmarshal([]byte(text), l.moving); err != nil {
		return damaged(marks.Moving, err)
	}
	if l.moving.Format != recordFormat || len(l.moving.Networks) == 0 {
		return damaged(marks.Moving, fmt.Errorf("it has the format %d and %d networks", l.moving.Format, len(l.moving.Networks)))
	}
	return l, nil
}

func (l ledger) labels() map[string]string {
	encode := func(v any) string {
		b, _ := json.Marshal(v) // all of it has come from JSON
		return string(b)
	}
	labels := map[string]string{}
	for name, options := range l.moved {
		labels[marks.Moved+name] = encode(options)
	}
	if l.moving != nil {
		labels[marks.Moving] = encode(l.moving)
	}
	return labels
}

// finished returns the ledger after the networks of the unfinished move have ended up with a driver.
func (l ledger) finished(driver string) ledger {
	next := ledger{moved: maps.Clone(l.moved)}
	if l.moving == nil || driver == l.moving.origin() {
		return next
	}
	for _, n := range l.moving.Networks {
		delete(next.moved, n.Name)
		if driver == overlayDriver {
			continue
		}
		next.moved[n.Name] = map[string]string{}
		for _, key := range lostOptions(&n) {
			next.moved[n.Name][key] = n.Options[key]
		}
	}
	return next
}

// writeLedger replaces the ledger that a snapshot has. It fails if that has changed since. An empty ledger has no config.
func (m *Migration) writeLedger(ctx context.Context, s *snapshot, l ledger) (err error) {
	old := findConfig(s.configs, marks.Ledger)
	const text = "The labels record the moves of overlayctl docker migrate --in-place.\n"
	spec := configSpec{Name: marks.Ledger, Labels: l.labels(), Data: []byte(text)}
	switch {
	case len(spec.Labels) > 0:
		err = writeConfig(ctx, m.Docker, old, spec)
	case old != nil:
		err = m.Docker.Do(ctx, http.MethodDelete, "/configs/"+old.ID, nil, nil)
	}
	if err != nil {
		return fmt.Errorf("write the Swarm config %s: %w", marks.Ledger, err)
	}
	return nil
}

// changeLedger repeats a change until the Swarm has taken it.
func (m *Migration) changeLedger(ctx context.Context, change func(ledger) ledger) error {
	return retry(ctx, m.Timeout, func() error {
		s, err := m.read(ctx)
		if err != nil {
			return err
		}
		return m.writeLedger(ctx, s, change(s.ledger))
	})
}
