package volumes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
)

// engine has its answers by path. It does not answer other requests.
type engine map[string]string

func (e engine) Get(_ context.Context, path string, out any) error {
	if e[path] == "" {
		return context.DeadlineExceeded
	}
	return json.Unmarshal([]byte(e[path]), out)
}

// engineWith runs the container db with one volume.
func engineWith(volume string) engine {
	return engine{
		"/containers/json": fmt.Sprintf(`[{"Id":"c","ImageID":"i","Names":["/db"],
			"NetworkSettings":{"Networks":{"shop_default":{"IPAddress":"10.0.0.2"}}},
			"Mounts":[{"Type":"volume","Name":%q,"Driver":"local","Destination":%q,"RW":true}]}]`, volume, dataDir),
		"/containers/c/json": `{"State":{"Pid":7}}`,
		"/images/i/json":     `{"Config":{"Volumes":{"` + dataDir + `/":{}}}}`,
		"/volumes/" + volume: `{}`,
	}
}

func (e engine) with(path, answer string) engine {
	e[path] = answer
	return e
}

// others gives each other node the same answer.
type others struct {
	Cluster
	answer *peerv1.ContainerVolumes
	err    error
	asked  atomic.Int32
}

func (o *others) Volumes(_ context.Context, _ string, req *peerv1.GetVolumesRequest) (*peerv1.GetVolumesResponse, error) {
	o.asked.Add(1)
	if o.err != nil {
		return nil, o.err
	}
	return &peerv1.GetVolumesResponse{Containers: map[string]*peerv1.ContainerVolumes{req.Endpoints[0]: o.answer}}, nil
}

// collected describes what h1 collects if db runs on some nodes.
func collected(t *testing.T, e engine, o *others, nodes int) string {
	var all endpoints
	for i := range nodes {
		all = append(all, container("db", fmt.Sprint("h", i+1)))
	}
	var out []string
	c := &Collector{Cluster: o, Engine: e}
	for _, shared := range c.collect(t.Context(), view{self: "h1", groups: map[string][]group{"shop": sharedNames(all, "h1")}}) {
		for _, c := range shared.Containers {
			out = append(out, strings.TrimSpace(fmt.Sprintf("%s %d %s", c.Node, len(c.Volumes), c.Unread)))
		}
	}
	return strings.Join(out, "; ")
}

var withData = &peerv1.ContainerVolumes{Volumes: []*peerv1.LocalVolume{{Name: "data", Target: dataDir}}}

func TestCollectOwn(t *testing.T) {
	const silent = "its Docker engine does not answer"
	const unreadMount = "h1 0 cannot read the mount at " + dataDir + ": " + silent + "; h2 1"
	for name, c := range map[string]struct {
		engine engine
		want   string
	}{
		"named":          {engineWith("data"), "h1 1; h2 1"},
		"declared":       {engineWith(anonymous), "h1 1; h2 1"},
		"not declared":   {engineWith(anonymous).with("/images/i/json", "{}"), ""},
		"NFS":            {engineWith("data").with("/volumes/data", `{"Options":{"type":"nfs"}}`), ""},
		"stopped":        {engineWith("data").with("/containers/json", "[]"), ""},
		"no engine":      {engine{}, "h1 0 " + silent + "; h2 1"},
		"unread details": {engineWith("data").with("/containers/c/json", ""), "h1 0 " + silent + "; h2 1"},
		"unread volume":  {engineWith("data").with("/volumes/data", ""), unreadMount},
		"unread image":   {engineWith(anonymous).with("/images/i/json", ""), unreadMount},
	} {
		o := &others{answer: withData}
		if got := collected(t, c.engine, o, 2); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if c.want == "" && o.asked.Load() > 0 {
			t.Errorf("%s: a host without data has asked another", name)
		}
	}
}

func TestCollectOthers(t *testing.T) {
	for want, o := range map[string]*others{
		"h1 1; h2 0":           {answer: new(peerv1.ContainerVolumes)},
		"h1 1":                 {answer: &peerv1.ContainerVolumes{Stopped: true}},
		"h1 1; h2 0 h2 is old": {err: errors.New("h2 is old")},
		"h1 1; h2 0 its node has other names for it": {},
	} {
		if got := collected(t, engineWith("data"), o, 2); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	o := &others{answer: withData}
	if got := collected(t, engineWith("data"), o, 1+mostNodes+3); o.asked.Load() != mostNodes || strings.Count(got, "asks only") != 3 {
		t.Errorf("%d nodes were asked: %s", o.asked.Load(), got)
	}
}
