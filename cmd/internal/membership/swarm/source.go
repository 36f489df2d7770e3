package swarm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/membership"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
)

const (
	// askTime limits one round of questions. The members that are left are asked in the next pass.
	askTime = 3 * time.Second
	// askAtOnce is how many members are asked at the same time.
	askAtOnce = 32
	// answerTime is how long an answer is reused while the Swarm's nodes stay the same.
	answerTime = 2 * time.Minute
)

// source is the membership.Source of one pass on a Swarm manager.
type source struct {
	store  store
	census *census
	record *record // read before the nodes, so that no match is newer than they are
	self   string  // this host's node ID

	seen snapshot // by the last List
}

// List implements membership.Source. A Swarm manager that has just been cut off still answers from its own state. A fresh list
// therefore follows a write, which needs the Swarm's quorum. That write also stores the matches of the last List.
func (s *source) List(ctx context.Context, members []membership.Member, fresh bool) (list membership.List, err error) {
	admitted := slices.Collect(maps.Keys(s.record.Matches))
	if fresh {
		s.record.Matches = s.seen.matches
		if err := s.store.write(ctx, s.record); err != nil {
			return list, err
		}
		s.record.config.Spec.Labels = s.record.labels()
	}
	nodes, err := readNodes(ctx, s.store.engine, s.self)
	if err != nil {
		return list, err
	}
	s.seen = (snapshot{nodes, members, s.record.Matches})
	if !fresh {
		s.seen.matches = s.seen.rematch(s.census.take(ctx, s.seen))
	}
	list = s.seen.list()
	list.Admitted, list.Cached = admitted, !fresh
	return list, nil
}

// Admit implements membership.Source. It stores all matches, unless the Swarm has them.
func (s *source) Admit(ctx context.Context, _ []membership.Step) error {
	s.record.Matches = s.seen.matches
	if !s.record.changed() {
		return nil
	}
	return s.store.write(ctx, s.record)
}

// Renumber implements membership.Source.
func (s *source) Renumber(ctx context.Context, step membership.Step) error {
	x, address := s.census.cluster.Tables().Node(step.Member.ID), step.Node.Address.String()
	if x == nil {
		return nil
	}
	if step.Member.Down > 0 || len(step.Member.Addresses) == 0 {
		x.Addresses = nil
	}
	x.Addresses = append(x.Addresses, address)
	return s.census.cluster.AskSwarmNode(ctx, x, func(ctx context.Context, c peerv1connect.SwarmNodeServiceClient) error {
		_, err := c.Renumber(ctx, &peerv1.RenumberRequest{Address: address})
		if connect.CodeOf(err) == connect.CodeUnimplemented {
			return fmt.Errorf("it runs a release before 0.4.0: run `overlayctl node update --advertise %s` there", address)
		}
		return err
	})
}

// readNodes returns all nodes by ID. self is this host's ID, which a complete list has.
func readNodes(ctx context.Context, engine dockerapi.Client, self string) (map[string]node, error) {
	all, err := engine.Nodes(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the nodes of the Swarm: %w", err)
	}
	nodes := make(map[string]node, len(all))
	for _, x := range all {
		n := node{
			id:       x.ID,
			hostname: x.Description.Hostname,
			manager:  x.Spec.Role == "manager",
			ready:    x.Status.State == "ready",
			plugin:   x.HasPlugin(dockerapi.StackDriver),
		}
		if at, err := netip.ParseAddrPort(x.ManagerStatus.Addr); err == nil { // the leader's Status.Addr may be 0.0.0.0
			n.address = at.Addr()
		} else if a, _ := netip.ParseAddr(x.Status.Addr); a.IsGlobalUnicast() {
			n.address = a
		}
		nodes[x.ID] = n
	}
	if _, ok := nodes[self]; !ok {
		return nil, errors.New("the Swarm's list of nodes lacks this host, and is ignored: check `docker node ls`")
	}
	return nodes, nil
}

// handover is the membership.Source on a Swarm worker: see successors. Its members are admitted and have no addresses.
type handover struct{ list membership.List }

func (h handover) List(context.Context, []membership.Member, bool) (membership.List, error) {
	return h.list, nil
}
func (handover) Admit(context.Context, []membership.Step) error  { return errors.ErrUnsupported }
func (handover) Renumber(context.Context, membership.Step) error { return errors.ErrUnsupported }

// census asks members for their Swarm nodes. It reuses answers, because an engine runs several programs for each.
type census struct {
	cluster *controlplane.Node

	answers map[string]answer // by member ID
	nodes   map[string]node   // when they were given
	since   time.Time
}

// take returns the answers of the members whose match is in doubt. Those that do not answer are missing.
func (c *census) take(ctx context.Context, s snapshot) map[string]answer {
	known, answers := c.answers, map[string]answer{}
	if !maps.Equal(c.nodes, s.nodes) || time.Since(c.since) > answerTime {
		known, c.nodes, c.since = nil, s.nodes, time.Now()
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(askAtOnce)
	for _, m := range s.members {
		if !s.doubtful(m) {
			continue
		}
		asking.Go(func() error {
			a, ok := known[m.ID]
			if !ok || s.unproven(m) { // the question wakes a new Swarm manager, which gets no event for its promotion
				a, ok = c.ask(ctx, m.ID)
			}
			mu.Lock()
			defer mu.Unlock()
			if ok {
				answers[m.ID] = a
			}
			return nil
		})
	}
	_ = asking.Wait() // no function fails
	c.answers = answers
	return answers
}

func (c *census) ask(ctx context.Context, id string) (a answer, ok bool) {
	x := c.cluster.Tables().Node(id)
	if x == nil {
		return a, false
	}
	err := c.cluster.AskSwarmNode(ctx, x, func(ctx context.Context, client peerv1connect.SwarmNodeServiceClient) error {
		res, err := client.GetSwarmNode(ctx, &peerv1.GetSwarmNodeRequest{})
		a.node = res.GetNode()
		return err
	})
	a.outdated = connect.CodeOf(err) == connect.CodeUnimplemented
	return a, err == nil || a.outdated || connect.CodeOf(err) == connect.CodeNotFound
}
