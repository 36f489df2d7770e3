package swarm

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/membership"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// writeAttempts is how often a command writes the record, which other managers may be changing.
const writeAttempts = 5

// Service implements overlayd.v1.SwarmService.
type Service struct {
	Follower *Follower // nil = no engine is configured
}

// engine returns the ID of the cluster, and the engine's place in its Swarm.
func (s Service) engine(ctx context.Context) (cluster string, info dockerapi.Swarm, err error) {
	if s.Follower == nil {
		return "", info, api.Errorf(api.Refused, "", "overlayd on this host uses no Docker engine: "+
			"set docker.plugin and docker.engine in its configuration")
	}
	_, cluster = s.Follower.cfg.Cluster.Self()
	if cluster == "" {
		return "", info, api.ErrNotMember()
	}
	info, err = s.Follower.cfg.Engine.Swarm(ctx)
	if err != nil {
		advice := dockerapi.Advice(err, "start it")
		return "", info, api.Errorf(api.Unavailable, "", "the Docker engine does not answer: %w: %s", err, advice)
	}
	return cluster, info, nil
}

// GetSwarm returns the setting.
func (s Service) GetSwarm(ctx context.Context, _ *overlaydv1.GetSwarmRequest) (*overlaydv1.GetSwarmResponse, error) {
	cluster, info, err := s.engine(ctx)
	if err != nil || info.Cluster.ID == "" {
		return &overlaydv1.GetSwarmResponse{}, err
	}
	r, err := s.Follower.store.read(ctx, cluster, info.Cluster.ID)
	if r == nil || !r.Follow {
		return &overlaydv1.GetSwarmResponse{}, err
	}
	return &overlaydv1.GetSwarmResponse{Following: true, Members: slices.Sorted(maps.Keys(r.Matches))}, nil
}

// FollowSwarm changes the setting.
func (s Service) FollowSwarm(ctx context.Context, req *overlaydv1.FollowSwarmRequest) (res *overlaydv1.FollowSwarmResponse, err error) {
	cluster, info, err := s.engine(ctx)
	switch {
	case err != nil:
		return nil, err
	case info.Member() && !info.ControlAvailable:
		return nil, api.Errorf(api.Refused, "", "this host is not a manager of its Swarm: run this on one")
	case info.Member() && info.Cluster.ID == "":
		return nil, api.Errorf(api.Unavailable, "", "the Swarm has no leader: run this again when `docker node ls` works")
	}
	if local := s.Follower.cfg.Cluster.LocalView(); local.GetRaft() == nil {
		return nil, api.Errorf(api.Refused, "", "this host is a worker of overlayd: "+
			"run this on a manager, or run `overlayctl node promote %s` there first", local.GetNode())
	}
	attempts := 0
	loop.Until(ctx, 200*time.Millisecond, func() bool {
		res, err = s.set(ctx, cluster, info, req)
		attempts++
		return err == nil || attempts == writeAttempts
	})
	if err != nil {
		return nil, api.Errorf(api.Unavailable, "", "%w: try again", err)
	}
	s.Follower.notify()
	return res, nil
}

func (s Service) set(
	ctx context.Context, cluster string, info dockerapi.Swarm, req *overlaydv1.FollowSwarmRequest,
) (*overlaydv1.FollowSwarmResponse, error) {
	f, res := s.Follower, &overlaydv1.FollowSwarmResponse{Swarm: info.Cluster.ID}
	r := &record{Cluster: cluster, Swarm: res.Swarm, Matches: map[string]match{}}
	if res.Swarm != "" {
		if stored, err := f.store.read(ctx, cluster, res.Swarm); err != nil {
			return nil, err
		} else if stored != nil {
			r = stored
		}
	}
	r.Follow = !req.Off
	if req.Off {
		clear(r.Matches) // a host that leaves the Swarm meanwhile stays a member for good
	} else if res.Swarm != "" {
		members, err := (&membership.Reconciler{Daemon: f.cfg.Daemon}).Members(ctx, nil)
		preview := &source{store: f.store, census: &census{cluster: f.cfg.Cluster}, record: r, self: info.NodeID}
		if err == nil {
			_, err = preview.List(ctx, members, false)
		}
		if err != nil {
			return nil, err
		}
		res.Changes, res.Others = preview.seen.differences()
	}
	if req.DryRun {
		return res, nil
	}
	if res.Swarm != "" {
		if err := f.store.write(ctx, r); err != nil {
			return nil, err
		}
	}
	return res, f.store.save(r)
}
