package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// testdata has the answers of real Swarm managers, by version. This records those of the dockerd on the PATH:
//
//	sudo OVERLAYD_RECORD=$PWD/cmd/internal/docker/reconcile/testdata go test -tags e2e -count 1 -run TestUnwantedTasks ./bench/interop
//
// The network shop has the global services web, with a published port, and store, with dnsrr. The service agent is on the network host.
//
//	running  a manager and a worker run them, and the worker has the container shell
//	down     that worker was removed, and the next one is down
//	removed  both were removed

// recording has the answers of an engine by path.
type recording map[string]string

// failure is the answer of a manager without a quorum.
const failure = `{"message": "The swarm does not have a leader"}`

// eachEngine runs a test for each recorded version.
func eachEngine(t *testing.T, name string, test func(t *testing.T, load func(stage string) recording)) {
	dirs, _ := filepath.Glob("testdata/*")
	if len(dirs) == 0 {
		t.Fatal("testdata is empty")
	}
	for _, dir := range dirs {
		t.Run(name+"/"+filepath.Base(dir), func(t *testing.T) {
			test(t, func(stage string) recording {
				text, err := os.ReadFile(filepath.Join(dir, stage+".txt"))
				must(t, err)
				r := recording{"/nodes": `[{"ManagerStatus": {"Leader": true}}]`}
				for line := range strings.Lines(string(text)) {
					path, answer, _ := strings.Cut(line, " ")
					r[path] = answer
				}
				return r
			})
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serve replays the answers.
func (r recording) serve(t *testing.T) dockerapi.Client {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix"}) // the kernel chooses an abstract name
	must(t, err)
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		switch answer, ok := r[req.URL.Path]; {
		case !ok:
			w.WriteHeader(http.StatusNotFound)
		case answer == failure:
			http.Error(w, answer, http.StatusInternalServerError)
		default:
			fmt.Fprint(w, answer)
		}
	})}}
	s.Start()
	t.Cleanup(s.Close)
	return dockerapi.Waking(l.Addr().String())
}

func (r recording) lists(t *testing.T) *swarmState {
	reader := swarmReader{engine: r.serve(t)}
	var swarm struct{ ID string }
	must(t, reader.engine.Get(t.Context(), "/swarm", &swarm))
	w := &swarmState{id: swarm.ID, now: time.Now(), dead: map[string]bool{}}
	must(t, reader.list(t.Context(), w, true))
	return w
}

func (r recording) containers(t *testing.T) (running []inventory.Container) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	v := inventory.New(r.serve(t), func() {})
	go v.Run(ctx)
	if !loop.Until(ctx, time.Millisecond, func() bool { _, listed := v.Containers(); return !listed.IsZero() }) {
		t.Fatal("the containers were not read")
	}
	running, _ = v.Containers()
	return running
}

// scene is a snapshot whose endpoints have IDs such as shop/web@worker.
type scene struct{ snapshot }

// newScene returns a cluster in which the hosts have reported the tasks of a stage, and a manager has stored its services.
func newScene(t *testing.T, load func(string) recording, stage string) *scene {
	w, onManager := load(stage).lists(t), load("removed").lists(t).tasks
	shop := w.networks[slices.IndexFunc(w.networks, func(n dockerapi.Network) bool { return n.Name == "shop" })]
	s := &scene{snapshot{driver: "overlayd", rules: convert.ServiceRules, role: dockerapi.Swarm{LocalNodeState: "active", ControlAvailable: true}, swarm: w}}
	s.networks = []*statev1.Network{
		{Id: "shop", Name: "shop", ServiceAddresses: true, Docker: &statev1.DockerNetwork{Id: shop.ID, Name: "shop", Swarm: w.id}},
		{Id: "mesh", Name: "mesh", Ingress: true},
	}
	for _, set := range plan(&s.snapshot).services {
		w.endpoints = append(w.endpoints, &statev1.Endpoint{Id: set.Network + "/" + set.Service.Name, Network: set.Network, Ips: set.Ips, Service: set.Service})
	}
	for _, task := range w.tasks {
		node, c := "worker", &statev1.Container{Name: "shell"}
		if onManager[task.ID].Wanted() {
			node = "manager"
		}
		for _, x := range w.services {
			if x.ID == task.ServiceID {
				c = &statev1.Container{Name: x.Spec.Name, Task: task.ID, Services: []string{x.Spec.Name}}
			}
		}
		for _, at := range task.NetworksAttachments {
			network := "mesh"
			if at.Network.ID == shop.ID {
				network = "shop"
			}
			if ip, _, _ := strings.Cut(cmp.Or(at.Addresses...), "/"); task.Running() {
				w.endpoints = append(w.endpoints, &statev1.Endpoint{Id: network + "/" + c.Name + "@" + node, Network: network, Node: node, Ips: []string{ip}, Container: proto.CloneOf(c)})
			}
		}
	}
	w.history = w.history.next(w)
	return s
}

func (s *scene) endpoint(id string) *statev1.Endpoint {
	return s.swarm.endpoints[slices.IndexFunc(s.swarm.endpoints, func(e *statev1.Endpoint) bool { return e.Id == id })]
}

func (s *scene) drop(pattern string) {
	s.swarm.endpoints = slices.DeleteFunc(s.swarm.endpoints, func(e *statev1.Endpoint) bool { return regexp.MustCompile(pattern).MatchString(e.Id) })
}

// setTask changes the task of an endpoint.
func (s *scene) setTask(id, desired, observed string) {
	task := s.swarm.tasks[s.endpoint(id).Container.Task]
	task.DesiredState, task.Status.State = desired, observed
	s.swarm.tasks[task.ID] = task
}

// expect compares the plan with a sorted list of its changes.
func (s *scene) expect(t *testing.T, want string) {
	t.Helper()
	var got []string
	c, add := plan(&s.snapshot), func(words ...any) { got = append(got, strings.TrimSpace(fmt.Sprintln(words...))) }
	for _, set := range c.services {
		var draining []string
		for _, e := range s.swarm.endpoints {
			if e.Network == set.Network && slices.Contains(set.Service.Draining, e.Container.GetTask()) {
				draining = append(draining, e.Node)
			}
		}
		add("set", set.Network+"/"+set.Service.Name, draining)
	}
	for _, e := range c.evict {
		add("evict", e.Id)
	}
	for _, r := range c.reports {
		if catalog.Withdrawn(r.container) {
			add("withdraw", r.id)
		} else {
			add("report", r.id, r.container.GetServices(), "ready:", !r.container.GetUnready())
		}
	}
	for _, x := range c.attach {
		add("attach", x.container.Services, x.id)
	}
	for _, x := range c.adopt {
		add("adopt", x.network.Name)
	}
	for _, n := range c.removeNetworks {
		add("remove", n.Name)
	}
	for check := range c.conflicts {
		add("conflict", check.Name)
	}
	for text, is := range map[string]bool{
		"create ingress": c.createIngress, "lease gateway": c.leaseGateway, fmt.Sprint("detach ", c.detach): c.detach != nil, fmt.Sprint("forget ", c.forget): c.forget != nil,
	} {
		if is {
			add(text)
		}
	}
	if e := c.engine; e != nil {
		for verb, all := range map[string][]dockerapi.Network{"create": e.published.Create, "unpublish": e.published.Remove, "replace": e.published.Replace, "retire": e.retire, "refuse": e.refuse} {
			for _, n := range all {
				add(verb, n.Name)
			}
		}
		for _, n := range e.copy {
			add("copy", n.Docker.Name, e.reserve)
		}
		for _, n := range e.gateways {
			add("gateway", n.Docker.Name)
		}
		for name := range e.published.Problems {
			add("problem", name)
		}
	}
	if slices.Sort(got); strings.Join(got, "; ") != want {
		t.Errorf("the plan is\n%s\nwant\n%s", strings.Join(got, "; "), want)
	}
}
