package engines

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// listed is an entry of Docker's list of containers.
type listed struct {
	ID    string
	Names []string
	State facts.Status
	Ports []struct {
		IP, Type                string
		PublicPort, PrivatePort uint16
	}
	NetworkSettings struct{ Networks endpoints }
}

// listDocker fails only if the engine accepts a request and gives no list.
func listDocker(ctx context.Context, docker dockerapi.Client) (all facts.Containers, err error) {
	ctx, cancel := context.WithTimeout(ctx, ListTime)
	defer cancel()
	var running, stopped []listed
	err = docker.Get(ctx, "/containers/json", &running)
	if err != nil && ctx.Err() == nil { // the host may have no Docker
		return nil, nil
	}
	if err == nil {
		query := dockerapi.Filters(map[string][]string{"status": {"exited", "created"}})
		err = docker.Get(ctx, "/containers/json?all=1&limit="+strconv.Itoa(maxStopped)+"&"+query, &stopped)
	}
	for _, l := range slices.Concat(running, stopped) {
		if all.Find(l.ID) == nil { // it may have stopped between the requests
			all = append(all, l.state())
		}
	}
	if err != nil {
		return all, fmt.Errorf("the list of Docker is incomplete: %w", err)
	}
	return all, nil
}

func (l *listed) state() *facts.ContainerState {
	// A legacy link adds a name such as /web/db.
	names := slices.DeleteFunc(l.Names, func(name string) bool { return strings.Count(name, "/") > 1 })
	c := &facts.ContainerState{
		Engine: facts.Docker, ID: l.ID, Name: strings.TrimPrefix(cmp.Or(names...), "/"), Status: l.State,
		Networks: l.NetworkSettings.Networks.memberships(nil),
	}
	for _, p := range l.Ports {
		c.Published = appendPort(c.Published, p.Type, p.IP, p.PublicPort, p.PrivatePort)
	}
	return c
}

func inspectDocker(ctx context.Context, docker dockerapi.Client, containers facts.Containers) error {
	const parallel = 4
	ctx, cancel := context.WithTimeout(ctx, inspectTime)
	defer cancel()
	var networks []network
	errNetworks := docker.Get(ctx, "/networks", &networks)
	var requests errgroup.Group
	requests.SetLimit(parallel)
	for _, c := range containers {
		requests.Go(func() error {
			var details inspected
			err := docker.Get(ctx, "/containers/"+url.PathEscape(c.ID)+"/json", &details)
			if err == nil {
				*c = details.state(facts.Docker, networks)
			}
			if dockerapi.IsNotFound(err) { // it has been removed
				return nil
			}
			return err
		})
	}
	if err := cmp.Or(requests.Wait(), errNetworks); err != nil {
		return fmt.Errorf("the details of Docker are incomplete: %w", err)
	}
	return nil
}
