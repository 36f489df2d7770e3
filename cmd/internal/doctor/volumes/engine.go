package volumes

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// engineTime limits all requests of one reading. Another node waits a second longer for it.
const engineTime = 2 * time.Second

// Engine decodes Docker's answer to a GET request.
type Engine interface {
	Get(ctx context.Context, path string, out any) error
}

// listed is an entry of the engine's list of running containers.
type listed struct {
	ID, ImageID     string
	Names           []string
	Mounts          []mount
	NetworkSettings struct {
		Networks map[string]struct{ IPAddress, GlobalIPv6Address string }
	}
}

// networkOf returns Docker's name of the network on which the container has an endpoint, or "".
func (l *listed) networkOf(e *statev1.Endpoint) string {
	for name, n := range l.NetworkSettings.Networks {
		if slices.Contains(e.Ips, n.IPAddress) || slices.Contains(e.Ips, n.GlobalIPv6Address) {
			return name
		}
	}
	return ""
}

// read returns the volumes of some endpoints of this host, by their IDs. Containers without a candidate cost no request of their own.
func (c *Collector) read(ctx context.Context, endpoints []*statev1.Endpoint) map[string]*peerv1.ContainerVolumes {
	ctx, cancel := context.WithTimeout(ctx, engineTime)
	defer cancel()
	out := map[string]*peerv1.ContainerVolumes{}
	if len(endpoints) == 0 {
		return out
	}
	var running []listed
	errList := c.get(ctx, "/containers/json", &running)
	var reads errgroup.Group
	reads.SetLimit(4)
	for _, e := range endpoints {
		v := new(peerv1.ContainerVolumes)
		out[e.Id] = v
		i := slices.IndexFunc(running, func(l listed) bool { return slices.Contains(l.Names, "/"+e.Container.GetName()) })
		switch {
		case errList != nil:
			v.Unread = errList.Error()
		case i < 0 || running[i].networkOf(e) == "":
			v.Stopped = true
		default:
			v.Network = running[i].networkOf(e)
			reads.Go(func() error { c.readContainer(ctx, &running[i], v); return nil })
		}
	}
	_ = reads.Wait() // each container has its own error
	return out
}

func (c *Collector) readContainer(ctx context.Context, l *listed, out *peerv1.ContainerVolumes) {
	mounts := slices.DeleteFunc(slices.Clone(l.Mounts), func(m mount) bool { return !m.isCandidate() })
	if len(mounts) == 0 {
		return
	}
	var details struct {
		State      struct{ Pid int }
		HostConfig struct {
			AutoRemove    bool
			RestartPolicy struct{ Name string }
		}
	}
	err := c.get(ctx, "/containers/"+url.PathEscape(l.ID)+"/json", &details)
	if err != nil && !dockerapi.IsNotFound(err) {
		out.Unread = err.Error()
		return
	}
	if details.State.Pid == 0 {
		out.Stopped = true
		return
	}
	out.AutoRemove, out.Restarts = details.HostConfig.AutoRemove, details.HostConfig.RestartPolicy.Name == "always"
	slices.SortFunc(mounts, func(a, b mount) int { return strings.Compare(a.Destination, b.Destination) }) // Docker's order varies
	for _, m := range mounts {
		if err := c.complete(ctx, &m, l.ImageID, details.State.Pid); err != nil {
			out.Unread = fmt.Sprintf("cannot read the mount at %s: %v", m.Destination, err)
			continue
		}
		if m.holdsLocalData() {
			out.Volumes = append(out.Volumes, &peerv1.LocalVolume{
				Name: m.Name, Folder: m.folder(), Target: m.Destination, Anonymous: m.isAnonymous(),
			})
		}
	}
}

// complete adds to a candidate as much as holdsLocalData needs.
func (c *Collector) complete(ctx context.Context, m *mount, imageID string, pid int) error {
	if m.isUnnamed() {
		var image struct {
			Config struct{ Volumes map[string]struct{} }
		}
		if err := c.get(ctx, "/images/"+url.PathEscape(imageID)+"/json", &image); err != nil {
			return err
		}
		for declared := range image.Config.Volumes {
			m.declared = m.declared || path.Join("/", declared) == m.Destination
		}
	}
	if m.holdsLocalData() && m.Type == "volume" {
		var volume struct{ Options map[string]string }
		if err := c.get(ctx, "/volumes/"+url.PathEscape(m.Name), &volume); err != nil {
			return err
		}
		m.options = volume.Options
	}
	if m.holdsLocalData() && m.folder() != "" {
		return m.readFilesystem(fmt.Sprint("/proc/", pid))
	}
	return nil
}

// get words its errors for a finding.
func (c *Collector) get(ctx context.Context, path string, out any) error {
	if c.Engine == nil {
		return errors.New("docker.engine is not set")
	}
	err := c.Engine.Get(ctx, path, out)
	if _, refused := errors.AsType[dockerapi.Refusal](err); err != nil && !refused {
		return errors.New("its Docker engine does not answer")
	}
	return err
}
