package inventory

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// A container inherits the labels of its image, and `docker commit` and `docker compose build` put those of a service there.
// Anyone may also choose a container's labels and name. So a label is only a claim, which this file verifies.
const (
	labelTask    = "com.docker.swarm.task.id"
	labelService = "com.docker.swarm.service.name"
	labelCompose = "com.docker.compose.service"
	// Compose gives a container the hash of its settings and the ID of its image. One of them differs from the image's label.
	labelConfig, labelImage = "com.docker.compose.config-hash", "com.docker.compose.image"
)

// origin is what a container was verified to be. It is zero for one of `docker run`.
type origin struct {
	task, service string // of a Swarm
	compose       string // its Compose service, if that is also its name or host name
}

// readOrigin verifies the labels of a container. It sends a request only for labels that would have an effect.
func readOrigin(ctx context.Context, engine dockerapi.Client, d *details) (origin, error) {
	labels := d.Config.Labels
	if labels[labelTask] != "" {
		if is, err := isTask(ctx, engine, d.ID); is || err != nil {
			return origin{task: labels[labelTask], service: strings.ToLower(labels[labelService])}, err
		}
	}
	if !d.claimsCompose() {
		return origin{}, nil
	}
	image, err := imageLabels(ctx, engine, d.Image)
	if err != nil {
		return origin{}, err
	}
	if labels[labelCompose] == image[labelCompose] && !ByCompose(labels, image) {
		return origin{}, nil
	}
	return origin{compose: labels[labelCompose]}, nil
}

// ByCompose reports whether the labels of a container and its image show that Compose has created the container. Its labels
// com.docker.compose.* are then its own, also if `docker compose build` has put them into the image.
func ByCompose(labels, image map[string]string) bool {
	return labels[labelConfig] != image[labelConfig] || labels[labelImage] != image[labelImage]
}

func imageLabels(ctx context.Context, engine dockerapi.Client, id string) (map[string]string, error) {
	var image struct {
		Config struct{ Labels map[string]string }
	}
	if err := engine.Get(ctx, "/images/"+url.PathEscape(id)+"/json", &image); err != nil && !dockerapi.IsNotFound(err) {
		return nil, err
	}
	return image.Config.Labels, nil
}

// isTask asks whether a Swarm has created a container. The engine records that itself, on workers too, but reveals it only
// through this filter.
func isTask(ctx context.Context, engine dockerapi.Client, id string) (bool, error) {
	var list []struct{ ID string }
	err := engine.Get(ctx, "/containers/json?all=1&"+dockerapi.Filters(map[string][]string{"id": {id}, "is-task": {"true"}}), &list)
	if err != nil && strings.Contains(err.Error(), "invalid filter") { // Podman, which has no Swarm
		return false, nil
	}
	return len(list) > 0, err
}

// claimsCompose reports whether a container's labels make its own name or host name a service.
func (d *details) claimsCompose() bool {
	service := d.Config.Labels[labelCompose]
	if service == "" || "/"+service != d.Name && service != d.Config.Hostname {
		return false
	}
	for _, n := range d.NetworkSettings.Networks {
		// Older engines append the short ID and the host name to the aliases that were given. Compose 1 gives its own in any order.
		at, id := slices.Index(n.Aliases, service), slices.Index(n.Aliases, d.ID[:min(12, len(d.ID))])
		if at >= 0 && (id < 0 || at < id || d.Config.Labels[labelConfig] != "") {
			return true
		}
	}
	return false
}
