package timeline

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	pollInterval = 100 * time.Millisecond
	pollTimeout  = 3 * time.Second // for one daemon; long enough for a busy machine
)

// status says whether a daemon has a view, or why not. The texts appear in the table of nodes.
type status string

const (
	running status = "running"
	down    status = "daemon down"
	silent  status = "no answer"
	outside status = "not a member"
)

// view is what one poll learned about one host.
type view struct {
	host                             string
	status                           status
	*overlaydv1.GetLocalViewResponse // nil unless it is running; the recorder keeps the last one while it is silent
}

// source is the daemon of one host.
type source struct {
	host   string
	client *api.Client
}

// cluster is the daemons of a lab's cluster, in the order of the scenario.
type cluster []source

func clusterOf(lab *testbed.Lab) (cluster, error) {
	var c cluster
	for _, spec := range lab.Scenario().ClusterHosts() {
		c = append(c, source{spec.Name, api.NewClient(lab.Host(spec.Name).Socket())})
	}
	if len(c) == 0 {
		return nil, errors.New("this lab has no cluster, so it has no timeline: the lessons leader and split have one")
	}
	return c, nil
}

func (c cluster) close() {
	for _, s := range c {
		s.client.Close()
	}
}

// poll asks all daemons at once.
func (c cluster) poll(ctx context.Context) []view {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	views := make([]view, len(c))
	var asking sync.WaitGroup
	for i, s := range c {
		asking.Go(func() {
			res, err := s.client.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{})
			views[i] = view{s.host, down, res}
			switch kind, _ := api.Info(err); {
			case err == nil:
				views[i].status = running
			case kind == api.NotMember:
				views[i].status = outside
			case ctx.Err() != nil:
				views[i].status = silent
			}
		})
	}
	asking.Wait()
	return views
}
