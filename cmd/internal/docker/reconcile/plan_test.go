package reconcile

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/balancer"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func TestRecords(t *testing.T) {
	eachEngine(t, "web", func(t *testing.T, load func(string) recording) {
		s := newScene(t, load, "running")
		web, ports := s.endpoint("shop/web"), s.endpoint("mesh/web").Service.Ports
		if got := fmt.Sprint(web.Ips, web.Service.Aliases, len(ports), ports[0].Published, ports[0].Target); got != "[10.0.1.2] [www] 2 8001 80" {
			t.Errorf("the address, aliases and ports are %s", got)
		}
	})
}

func TestSwarm(t *testing.T) {
	const (
		drain     = "set mesh/web [worker]; set shop/web [worker]"
		store     = "set mesh/web []; set shop/web []"
		withdraw  = "withdraw shop/store@worker"
		evictBoth = "evict shop/store@worker; evict shop/web@worker; "
	)
	drained := func(s *scene) {
		task := []string{s.endpoint("shop/web@worker").Container.Task}
		s.endpoint("shop/web").Service.Draining, s.endpoint("mesh/web").Service.Draining = task, task
	}
	wait := func(s *scene, d time.Duration) {
		s.swarm.history = s.swarm.history.next(s.swarm)
		s.swarm.now = s.swarm.now.Add(d)
	}
	removeStack := func(s *scene) { s.swarm.networks, s.swarm.services = []dockerapi.Network{}, []dockerapi.Service{} }
	poll := func(s *scene) { s.swarm.networks, s.swarm.services, s.swarm.allTasks = nil, nil, false }
	otherSwarm := func(s *scene) {
		s.drop("shop/.*@")
		s.swarm.history, s.endpoint("mesh/web").Service.Swarm = nil, "other"
	}
	for _, c := range []struct {
		name            string
		reported, tasks string // stages of the cluster's endpoints and of the task list
		edit            func(*scene)
		want            string
	}{
		{"steady", "running", "running", nil, ""},
		{"only gossip has lost the worker", "running", "running", func(s *scene) { s.swarm.dead["worker"] = true }, ""},
		{"new network", "running", "running", func(s *scene) { s.drop(""); s.networks = nil }, "adopt shop"},
		{"first port", "running", "running", func(s *scene) { s.drop(""); s.networks = s.networks[:1] }, "create ingress; set shop/web []"},
		{"new address", "running", "running", func(s *scene) { s.endpoint("shop/web").Ips = []string{"10.0.1.99"} }, "set shop/web []"},
		{"network removed", "running", "running", func(s *scene) { s.drop(""); removeStack(s) }, "remove shop"},
		{"network removed, tasks stopping", "running", "running", func(s *scene) { removeStack(s) }, "evict mesh/web; evict shop/web"},
		{"job", "running", "running", func(s *scene) { s.setTask("shop/web@worker", "complete", "running") }, ""},
		{"scaled in", "running", "running", func(s *scene) { s.setTask("shop/web@worker", "remove", "running") }, drain},
		{"failed in a reboot", "running", "running", func(s *scene) { s.setTask("shop/web@worker", "running", "failed") }, drain},
		{"failed, and its host is dead", "running", "running", func(s *scene) { s.setTask("shop/store@worker", "shutdown", "failed"); s.swarm.dead["worker"] = true }, "evict shop/store@worker"},
		{"orphaned", "running", "running", func(s *scene) { s.setTask("shop/store@worker", "running", "orphaned") }, "evict shop/store@worker"},
		{"drained by mistake", "running", "running", drained, store},

		{"down", "down", "down", nil, drain + "; " + withdraw},
		{"down and dead: the addresses are still held", "down", "down", func(s *scene) { s.swarm.dead["worker"] = true }, drain + "; " + withdraw},
		{"down, already stored", "down", "down", drained, withdraw},
		{"down, polled", "down", "down", poll, drain},
		{"successor not reported yet", "down", "down", func(s *scene) { s.drop("mesh/web@manager|store") }, "set shop/web [worker]"},
		{"successor never reported", "down", "down", func(s *scene) { s.drop("@manager|store"); wait(s, handoverTime) }, drain},
		{"successor not running", "down", "down", func(s *scene) { s.setTask("shop/web@manager", "ready", "ready"); s.drop("@manager|store") }, drain},

		{"removed", "down", "removed", nil, evictBoth + drain},
		{"replaced", "running", "down", func(s *scene) { s.swarm.dead["worker"] = true }, "evict mesh/web@worker; evict shop/shell@worker; " + evictBoth + drain},
		{"missing from a poll", "running", "removed", poll, ""},
		{"never listed: the list may be old", "running", "removed", func(s *scene) { s.swarm.history = nil }, drain},
		{"never listed for long", "running", "removed", func(s *scene) { s.swarm.history = nil; wait(s, unknownTime) }, evictBoth + drain},
		{"addresses assigned again", "running", "removed", func(s *scene) {
			s.endpoint("shop/store@worker").Ips, s.endpoint("shop/shell@worker").Ips = s.endpoint("shop/web").Ips, s.endpoint("shop/store@manager").Ips
			s.swarm.history = nil
			s.drop("web@|store@manager")
		}, "evict shop/shell@worker; evict shop/store@worker"},
		{"a new task is not reported yet", "running", "running", func(s *scene) { s.endpoint("shop/web@worker").Container = nil }, ""},

		{"another Swarm has the name", "running", "removed", func(s *scene) { otherSwarm(s); wait(s, unknownTime) }, "conflict swarm_services"},
		{"a dead Swarm had the name", "running", "removed", func(s *scene) { otherSwarm(s); s.swarm.dead["worker"] = true }, "set mesh/web [worker]"},
		{"a dead Swarm had the port", "running", "running", func(s *scene) { otherSwarm(s); s.endpoint("mesh/web").Service.Name = "old" }, "evict mesh/web; set mesh/web []"},
	} {
		eachEngine(t, c.name, func(t *testing.T, load func(string) recording) {
			s := newScene(t, load, c.reported)
			if s.swarm.tasks = load(c.tasks).lists(t).tasks; c.edit != nil {
				c.edit(s)
			}
			wait(s, 0)
			s.swarm.doubts = plan(&s.snapshot).doubts
			for id := range s.swarm.doubts {
				s.swarm.doubts[id] = s.swarm.now.Add(-confirmTime)
			}
			s.expect(t, c.want)
		})
	}
}

// A manager that replays its log answers with a list that lacks running tasks. Draining them is the only harm, and is undone.
func TestOldListEvictsNothing(t *testing.T) {
	const drain, evict = "set mesh/web [worker]; set shop/web [worker]", "evict shop/store@worker; evict shop/web@worker; "
	eachEngine(t, "replay", func(t *testing.T, load func(string) recording) {
		s := newScene(t, load, "running")
		for _, pass := range []struct {
			after       time.Duration
			tasks, want string
			recheck     bool
		}{
			{0, "removed", drain, true},
			{confirmTime - time.Second, "removed", drain, true},
			{0, "running", "", false},
			{time.Hour, "removed", drain, true},
			{confirmTime, "removed", evict + drain, false},
			{time.Second, "removed", evict + drain, false}, // the eviction has failed
		} {
			w := s.swarm
			w.tasks, w.now = load(pass.tasks).lists(t).tasks, w.now.Add(pass.after)
			w.history = w.history.next(w)
			s.expect(t, pass.want)
			c := plan(&s.snapshot)
			if w.doubts = c.doubts; c.recheck != pass.recheck {
				t.Errorf("after %+v, another list is needed: %v", pass, c.recheck)
			}
		}
	})
}

// The lists below lack the worker's tasks, and one answer is unusable.
func TestFailedListChangesNothing(t *testing.T) {
	for _, c := range [][2]string{
		{"/services", failure}, {"/tasks", failure}, {"/networks", failure}, {"/swarm", failure},
		{"/services", `[{"ID": "x"}, {`}, {"/tasks", ""}, {"/tasks", "null"}, {"/networks", "[]"}, {"/swarm", `{"ID": "other"}`},
		{"/nodes", failure}, {"/nodes", "[]"}, {"/nodes", `[{"ManagerStatus": {"Reachability": "reachable"}}]`},
	} {
		eachEngine(t, c[0], func(t *testing.T, load func(string) recording) {
			s, answers := newScene(t, load, "running"), load("removed")
			answers[c[0]], answers["/networks/"+s.networks[0].Docker.Id] = c[1], `{"Driver": "overlayd:swarm"}`
			reader := swarmReader{engine: answers.serve(t), history: s.swarm.history}
			s.swarm = &swarmState{id: s.swarm.id, endpoints: s.swarm.endpoints, now: time.Now()}
			if err := reader.list(t.Context(), s.swarm, true); err == nil {
				t.Errorf("the answer %q is accepted", c[1])
			} else if !errors.Is(err, errNoEngine) {
				s.expect(t, "")
			}
		})
	}
}

func TestContainers(t *testing.T) {
	const meshWeb, shopStore, shopWeb = 0, 1, 2 // in host.endpoints
	for _, c := range []struct {
		name string
		edit func(*scene)
		want string
	}{
		{"steady", func(*scene) {}, ""},
		{"new", func(s *scene) {
			s.host.endpoints[shopWeb].stored.Container, s.host.endpoints = nil, s.host.endpoints[1:]
		}, "attach [web]; report shop/web@manager [web] ready: true"},
		{"half attached", func(s *scene) { s.host.endpoints[meshWeb].stored.Container = nil }, "attach [web] mesh/web@manager"},
		{"healthy", func(s *scene) { s.host.endpoints[meshWeb].stored.Container.Unready = true }, "report mesh/web@manager [web] ready: true"},
		{"withdrawn", func(s *scene) { c := s.host.endpoints[shopStore].stored.Container; c.Services, c.Unready = nil, true }, ""},
		{"unfinished upgrade", func(s *scene) { s.rules--; s.host.endpoints[shopWeb].stored.Container = nil }, ""},
		{"evicted", func(s *scene) { s.host.endpoints = s.host.endpoints[:shopWeb] }, "detach [mesh/web@manager]"},
		{"ended", func(s *scene) { s.host.running = nil }, "detach [mesh/web@manager]; report shop/store@manager [store] ready: false; report shop/web@manager [web] ready: false"},
		{"not listed yet", func(s *scene) { s.host.running, s.host.listed = nil, false }, ""},
		{"restored", func(s *scene) {
			s.host.detached = []*statev1.Endpoint{{Id: "vm"}, {Id: "old", Container: &statev1.Container{Name: "old"}}}
		}, "forget [old]"},
		{"no IPv6", func(s *scene) { s.mesh.ipv4Only, s.rules = true, convert.MeshRules }, "report mesh/web@manager [web] ready: true"},
		{"no IPv6, beside old nodes", func(s *scene) { s.mesh.ipv4Only = true }, ""},
		{"no gateway", func(s *scene) { s.mesh.own = nil }, "lease gateway"},
		{"left the Swarm", func(s *scene) { s.role.LocalNodeState = "inactive" }, "forget [gateway]"},
		{"role unknown", func(s *scene) { s.role = dockerapi.Swarm{} }, ""},
	} {
		eachEngine(t, c.name, func(t *testing.T, load func(string) recording) {
			s, answers := newScene(t, load, "running"), load("running")
			answers["/networks"], answers["/swarm"] = failure, failure // this work needs no Swarm leader
			s.host = &hostState{running: answers.containers(t), listed: true}
			for i, id := range []string{"mesh/web@manager", "shop/store@manager", "shop/web@manager"} {
				e := s.endpoint(id)
				x := s.host.running[slices.IndexFunc(s.host.running, func(x inventory.Container) bool { return x.Task == e.Container.Task })]
				r := &endpoint.Record{Data: endpoint.Data{ID: id, Network: e.Network, IPs: e.Ips, NetNS: x.Sandbox, Handover: i != meshWeb}}
				if e.Container.Name = x.Name; i == meshWeb {
					r.Interface = balancer.IngressInterface
				}
				s.host.endpoints = append(s.host.endpoints, localEndpoint{r, e, r.NetNS})
			}
			s.swarm, s.mesh = nil, &meshState{s.host, s.networks[1], map[string]bool{"web": true}, []*statev1.Endpoint{{Id: "gateway", Host: true}}, false}
			c.edit(s)
			s.expect(t, c.want)
		})
	}
}

func TestEngineNetworks(t *testing.T) {
	const blue = 2 // in networks
	created := func(name string) func(*scene) {
		return func(s *scene) {
			s.networks = append(s.networks, &statev1.Network{Subnets: []string{"10.9.0.0/24"}, Docker: &statev1.DockerNetwork{Id: "x", Name: name}})
		}
	}
	local := func(name, ipam string, labels map[string]string) func(*scene) {
		return func(s *scene) {
			n := dockerapi.Network{ID: "x", Name: "app", Driver: name, Labels: labels}
			n.SetSubnets(ipam, []netip.Prefix{netip.MustParsePrefix("10.9.0.0/24")})
			s.engine.networks = append(s.engine.networks, n)
		}
	}
	inBridgeMode := func(then func(*scene)) func(*scene) {
		return func(s *scene) {
			created("app")(s)
			s.networks[len(s.networks)-1].Docker.BridgeMode = true
			then(s)
		}
	}
	forServices := func(s *scene) {
		s.engine.plugin = true
		s.engine.networks = append(s.engine.networks, plan(&s.snapshot).engine.published.Create...)
	}
	for _, c := range []struct {
		name string
		edit func(*scene)
		want string
	}{
		{"steady", forServices, ""},
		{"plugin on a manager", func(s *scene) { s.engine.plugin = true }, "create blue_settings; create blue_swarm"},
		{"plugin on a worker", func(s *scene) { s.engine.plugin, s.role.ControlAvailable = true, false }, "create blue_settings"},
		{"removed", func(s *scene) { forServices(s); s.networks = s.networks[:blue] }, "unpublish blue; unpublish blue_settings; unpublish blue_swarm"},
		{"created again", func(s *scene) { s.networks[blue].Id = "new" }, "create blue; unpublish blue"},
		{"internal now", func(s *scene) { forServices(s); s.networks[blue].WayOut = false }, "create blue; create blue_swarm; replace blue; replace blue_swarm"},
		{"name taken", func(s *scene) { s.networks[blue].Name = "host" }, "problem host"},
		{"port taken", func(s *scene) { s.engine.port, s.role.Cluster.DataPathPort = 4789, 4789 }, "problem ingress"},
		{"of another engine", created("app"), "copy app [10.9.0.0/24]"},
		{"the bridges of other hosts", func(s *scene) {
			created("app")(s)
			labels := map[string]string{dockerapi.AvoidLabel: "172.18.0.0/16,nonsense"}
			s.engine.networks = slices.Insert(s.engine.networks, 0, dockerapi.Network{Name: dockerapi.GatewayBridge, Labels: labels})
		}, "copy app [10.9.0.0/24 172.18.0.0/16]"},
		{"of another engine, name taken", created("host"), "conflict docker_network"},
		{"bridge mode, not here yet", inBridgeMode(func(*scene) {}), "copy app [10.9.0.0/24]"},
		{"bridge mode, the original", inBridgeMode(local("overlayd", "default", nil)), "gateway app"},
		{"bridge mode, with an address", inBridgeMode(func(s *scene) {
			local("overlayd", "default", nil)(s)
			s.engine.gateways = map[string]bool{"": true}
		}), ""},
		{"bridge mode, the copy of a predecessor", inBridgeMode(local("overlayd", "overlayd", map[string]string{driver.LabelOrigin: "y"})), "retire app"},
		{"of this engine", local("overlayd", "default", nil), "adopt app"},
		{"second name", local("overlayd", "overlayd", nil), ""},
		{"copy without an original", local("overlayd", "overlayd", map[string]string{driver.LabelOrigin: "y"}), "retire app"},
		{"wrong driver", local(dockerapi.NetDriver, "default", nil), "refuse app"},
	} {
		eachEngine(t, c.name, func(t *testing.T, load func(string) recording) {
			s := newScene(t, load, "running")
			s.swarm, s.engine = nil, &engineState{networks: s.swarm.networks}
			for _, n := range s.engine.networks {
				if n.Name == "blue" {
					s.networks = append(s.networks, &statev1.Network{Id: n.Labels["overlayd.network"], Name: n.Name, Subnets: convert.Texts(n.Subnets()), WayOut: true})
				}
			}
			c.edit(s)
			s.expect(t, c.want)
		})
	}
}

func TestOwnNames(t *testing.T) {
	const id = "0123456789ab"
	var many []string
	for i := range inventory.MostNames {
		many = append(many, fmt.Sprintf("n%02d", i))
	}
	for name, c := range map[string]struct {
		cluster snapshot
		task    string
		aliases []string
		want    string
	}{
		"a container":        {snapshot{rules: convert.ServiceRules}, "", []string{"web"}, "[0123456789ab web] []"},
		"unfinished upgrade": {snapshot{rules: convert.ServiceRules - 1}, "", []string{"web"}, "[web] []"},
		"a task":             {snapshot{rules: convert.ServiceRules}, "x", nil, "[] []"},
		"a task, with NAT":   {snapshot{rules: convert.ServiceRules, hasNAT: true}, "x", nil, "[0123456789ab web.1.x] []"},
		"no room":            {snapshot{rules: convert.ServiceRules}, "", many, fmt.Sprint(many, []string{id})},
	} {
		at := inventory.Attachment{Aliases: c.aliases}
		addOwnNames(&c.cluster, &inventory.Container{Name: "Web.1.x", ShortID: id, Task: c.task}, &at)
		if got := fmt.Sprint(at.Aliases, at.Unusable); got != c.want {
			t.Errorf("%s: the aliases and the unusable names are %s, want %s", name, got, c.want)
		}
	}
}
