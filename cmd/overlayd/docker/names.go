package docker

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
)

// A Namer asks again for what it did not get, or could not tell the cluster, after namesAgain, and then after twice as long each
// time, up to namesMost.
const (
	namesAgain = 2 * time.Second
	namesMost  = time.Minute
)

// Namer has the containers of all hosts find those of this engine by the names that Docker gives them: the container's, and its
// aliases on the network, among which are the services of Compose.
type Namer struct {
	cluster Cluster
	engine  engine
	health  *health.Tracker
}

var namesFailed = &health.Check{Level: slog.LevelWarn, Message: "containers of other hosts do not find those of Docker by name"}

// NewNamer returns a namer for the engine that listens on a socket.
func NewNamer(c Cluster, engine string, log *slog.Logger) *Namer {
	return &Namer{cluster: c, engine: newEngine(engine), health: health.New(log)}
}

// Run names containers as they are connected, until ctx ends. Those that ran already are named first.
func (n *Namer) Run(ctx context.Context) error {
	retry := loop.Backoff{Min: namesAgain, Max: namesMost}
	loop.Run(ctx, nil, func() time.Duration {
		// Events come from the moment of the request on, so that none is missed between them and the list.
		if events, err := n.engine.events(ctx); err == nil {
			if n.follow(ctx, events) {
				retry.Reset()
			}
			_ = events.Close() // only read from
		}
		return retry.Fail(time.Now())
	})
	return nil
}

// follow names containers until the engine ends, or one cannot be named. It reports whether all were that ran at first.
func (n *Namer) follow(ctx context.Context, events io.Reader) (all bool) {
	running, err := n.engine.containers(ctx)
	if err != nil {
		return false
	}
	all = true
	for _, id := range running {
		all = n.name(ctx, id) && all
	}
	if !all {
		return false
	}
	for d := json.NewDecoder(events); ; {
		var e struct {
			Actor struct{ Attributes map[string]string }
		}
		if d.Decode(&e) != nil {
			return true // the engine ended
		}
		if id := e.Actor.Attributes["container"]; id != "" && !n.name(ctx, id) {
			return true
		}
	}
}

// name names a container on each network of the cluster that it is on, and reports whether the cluster knows its names now.
func (n *Namer) name(ctx context.Context, id string) bool {
	c, err := n.engine.inspect(ctx, id)
	if err != nil {
		_, ended := errors.AsType[refusal](err)
		return ended
	}
	networks, err := n.cluster.Networks()
	if err != nil {
		return false
	}
	all := true
	for _, at := range c.NetworkSettings.Networks {
		e, ok := find(n.cluster, networks, at.IPAddress, at.GlobalIPv6Address)
		if !ok {
			continue
		}
		err := n.cluster.SetNames(ctx, e.ID, namesOf(c.Name, id, slices.Concat(at.Aliases, at.DNSNames)))
		n.health.Set(namesFailed, "", err, "container", c.Name)
		all = all && err == nil
	}
	return all
}

// find returns the endpoint of this host that has one of the addresses.
func find(c Cluster, networks []Network, addresses ...string) (Endpoint, bool) {
	for _, text := range addresses {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			continue
		}
		for _, n := range networks {
			if !slices.ContainsFunc(n.Subnets, func(s netip.Prefix) bool { return s.Contains(ip) }) {
				continue
			}
			if e, ok := c.Endpoint(n.ID, ip); ok {
				return e, true
			}
		}
	}
	return Endpoint{}, false
}

// mostNames is how many names one container gets. Docker itself gives it two or three.
const mostNames = 32

// namesOf returns those names of a container that DNS can carry as one label. Its ID, which Docker lists among them, names it to
// nobody.
func namesOf(name, id string, aliases []string) []string {
	var out []string
	for _, s := range append([]string{strings.TrimPrefix(name, "/")}, aliases...) {
		s = strings.ToLower(s)
		if s == "" || len(s) > 63 || strings.HasPrefix(id, s) || strings.Trim(s, "-") != s ||
			strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" || slices.Contains(out, s) {
			continue
		}
		out = append(out, s)
	}
	return out[:min(len(out), mostNames)]
}

// containerInfo is what matters here of a container.
type containerInfo struct {
	Name            string
	NetworkSettings struct {
		Networks map[string]struct {
			IPAddress, GlobalIPv6Address string
			Aliases, DNSNames            []string
		}
	}
}

func (e engine) inspect(ctx context.Context, id string) (containerInfo, error) {
	var out containerInfo
	err := e.do(ctx, http.MethodGet, "/containers/"+url.PathEscape(id)+"/json", nil, &out)
	return out, err
}

// containers lists the IDs of those that run.
func (e engine) containers(ctx context.Context) ([]string, error) {
	var all []struct {
		ID string `json:"Id"`
	}
	err := e.do(ctx, http.MethodGet, "/containers/json", nil, &all)
	var out []string
	for _, c := range all {
		out = append(out, c.ID)
	}
	return out, err
}

// events follows what is connected to networks. The answer goes on until it is closed, or ctx or the engine ends.
func (e engine) events(ctx context.Context) (io.ReadCloser, error) {
	const connected = `{"type":["network"],"event":["connect"]}`
	req, err := e.request(ctx, http.MethodGet, "/events?filters="+url.QueryEscape(connected), nil)
	if err != nil {
		return nil, err
	}
	forever := http.Client{Transport: e.client.Transport}
	res, err := forever.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		return nil, errors.Join(refusal{res.Status, res.StatusCode}, res.Body.Close())
	}
	return res.Body, nil
}
