package engines

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

const (
	// ListTime is how long a diagnosis waits for the list of an engine.
	ListTime = 3 * time.Second
	// inspectTime is how long it waits for the details. Docker withholds those of a container that is stuck.
	inspectTime = 1500 * time.Millisecond
	// maxStopped is how many stopped containers of an engine are read, the newest first.
	maxStopped = 200
)

// Host says which engines to ask. The zero value asks none.
type Host struct {
	Docker string // the engine's socket, which need not exist; "" = do not ask
	Podman bool   // ask root's Podman, if that is in use
}

// List returns the containers, the running ones first. Docker's are not yet inspected. An engine that is absent or stopped is no error,
// and the containers of the others come with an error too.
func (h Host) List(ctx context.Context) (all facts.Containers, err error) {
	if h.Docker != "" {
		all, err = listDocker(ctx, dockerapi.New(h.Docker))
	}
	if h.Podman && podmanInUse() {
		ofPodman, errPodman := readPodman(ctx)
		// Podman may serve Docker's socket.
		all = slices.DeleteFunc(all, func(c *facts.ContainerState) bool { return ofPodman.Find(c.ID) != nil })
		all, err = append(all, ofPodman...), errors.Join(err, errPodman)
	}
	running := slices.DeleteFunc(slices.Clone(all), func(c *facts.ContainerState) bool { return !c.Runs() })
	stopped := slices.DeleteFunc(all, (*facts.ContainerState).Runs)
	return append(running, stopped...), err
}

// Inspect completes some containers of List.
func (h Host) Inspect(ctx context.Context, containers ...*facts.ContainerState) error {
	containers = slices.DeleteFunc(slices.Clone(containers), func(c *facts.ContainerState) bool { return c.Inspected })
	if len(containers) == 0 {
		return nil
	}
	return inspectDocker(ctx, dockerapi.New(h.Docker), containers)
}

// Read returns all containers with their details.
func (h Host) Read(ctx context.Context) (facts.Containers, error) {
	all, err := h.List(ctx)
	return all, errors.Join(err, h.Inspect(ctx, all...))
}
