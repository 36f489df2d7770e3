package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

var forward, back = Options{}, Options{Rollback: true}

func TestOrder(t *testing.T) {
	m := newShop(t)
	p := plan(m.snapshot, forward)
	want := "create edge-overlayd shop_default-overlayd, attach shop_admin, attach blog_app, attach shop_web, connect tool, " +
		"check edge-overlayd shop_default-overlayd, suspend blog_app shop_admin shop_web, switch front_traefik, switch shop_db, " +
		"relabel blog_app shop_admin shop_web, detach blog_app shop_admin, detach shop_web, disconnect tool"
	if got := steps(p); got != want {
		t.Errorf("the steps are\n%s, want\n%s", got, want)
	}
	want = "[{blog_app replicated 2 stop-first 2 false} {front_traefik global 2 stop-first 1 false} {shop_admin replicated 2 start-first 2 false} " +
		"{shop_db replicated 1 stop-first 1 true} {shop_web replicated 2 stop-first 2 false}]"
	if got := fmt.Sprint(p.Services); got != want {
		t.Errorf("the services are\n%s, want\n%s", got, want)
	}
	m.finish(Options{RerunJobs: true})
	want = "attach shop_web, attach blog_app shop_admin, connect tool, check edge shop_default, " +
		"suspend blog_app shop_admin shop_web, switch front_traefik, switch shop_db, relabel blog_app shop_admin shop_web, " +
		"detach blog_app shop_admin, detach shop_web, disconnect tool, remove edge-overlayd"
	if got := steps(plan(m.snapshot, back)); got != want { // the job keeps the second twin
		t.Errorf("the rollback is\n%s, want\n%s", got, want)
	}
}

// connected requires that any two members of an original network share it or its twin, and that Traefik reaches its backends.
func (m model) connected(members map[string][]*service) error {
	for name, services := range members {
		var all []task
		for _, s := range services {
			all = append(all, slices.DeleteFunc(slices.Clone(s.tasks), func(t task) bool { return !t.active() })...)
		}
		if name == "edge" {
			container := task{ServiceID: "tool"}
			for network := range m.containers[0].networks {
				container.Spec.Networks = append(container.Spec.Networks, dockerapi.Attachment{Target: "id-" + network})
			}
			all = append(all, container)
		}
		for _, a := range all {
			for _, b := range all {
				share := func(network string) bool { return a.on("id-"+network) && b.on("id-"+network) }
				bothProxies := a.ServiceID == "front_traefik" && b.ServiceID == a.ServiceID
				if !share(name) && !share(twinName(name)) && !bothProxies {
					return fmt.Errorf("%s and %s share no network", a.ServiceID, b.ServiceID)
				}
			}
		}
	}
	for _, s := range m.services {
		for _, proxy := range m.services[1].tasks {
			network := cmp.Or(s.Spec.Labels[dockerLabel], proxy.ID)
			if isBackend(&s.Spec) && (s.hasTaskOff("id-"+network) || !proxy.on("id-"+network)) {
				return fmt.Errorf("the proxy does not reach %s on %s", s.Spec.Name, network)
			}
		}
	}
	return nil
}

func (m model) specs() (out []string) {
	for _, s := range m.services {
		out = append(out, string(s.Spec.raw))
	}
	return out
}

// TestEveryInterruption turns a migration around after each change. The rollback runs to its end, or is turned around too.
//
//test:norace
func TestEveryInterruption(t *testing.T) {
	end := newShop(t)
	original := end.specs()
	end.finish(forward)
	for stop, more := 0, true; more; stop++ {
		for _, again := range []int{-1, stop * 7 % 25} {
			m, members := newShop(t), map[string][]*service{}
			for _, s := range m.services {
				for _, at := range s.Spec.networks() {
					members[at.Target[3:]] = append(members[at.Target[3:]], s)
				}
			}
			run := func(o Options, changes int) bool {
				for ; changes != 0 && m.advance(o); changes-- {
					if err := m.connected(members); err != nil {
						t.Fatalf("after %d and %d changes: %v; next: %s", stop, again, err, steps(plan(m.snapshot, o)))
					}
				}
				return changes == 0
			}
			more = run(forward, stop)
			run(back, again)
			want := original
			if again >= 0 {
				want = end.specs()
				run(forward, -1)
			}
			if got := m.specs(); !slices.Equal(got, want) {
				t.Fatalf("after %d and %d changes the specs are\n%s, want\n%s", stop, again, got, want)
			}
		}
	}
}

func TestSpecs(t *testing.T) {
	for name, c := range map[string]struct {
		networks string
		fields   []string
		want     string
	}{
		"unknown fields and long numbers stay": {"edge", []string{`"New":{"N":9007199254740993}`, gentle}, `"New":{"N":9007199254740993}`},
		"the update order stays":               {"edge", []string{gentle}, `"Order":"start-first"`},
		"aliases and options are copied": {"", []string{`"TaskTemplate":{"Networks":[{"Target":"id-edge","Aliases":["a"],"DriverOpts":{"k":"v"},"New":1}]}`},
			`"Networks":[{"Aliases":["a"],"DriverOpts":{"k":"v"},"New":1,"Target":"id-edge-overlayd"}]`},
		"the deprecated field moves": {"", []string{`"Networks":[{"Target":"id-edge"}]`}, `"Name":"s_x","TaskTemplate":{"Networks":[{"Target":"id-edge-overlayd"}]}}`},
		"a stack's order is by name": {"edge edge-b", nil, `"Target":"id-edge-b-overlayd"},{"Aliases":["x"],"Target":"id-edge-overlayd"}`},
		"flag with a space":          {"edge", []string{containerSpec(`"Args":["--providers.Docker.network","edge","edge"]`)}, `network","edge-overlayd","edge"]`},
		"flag in a shell":            {"edge", []string{containerSpec(`"Command":["sh","traefik --providers.swarm.network='edge' edge"]`)}, `network='edge-overlayd' edge"`},
		"variable":                   {"edge", []string{containerSpec(`"Env":["A=edge","TRAEFIK_PROVIDERS_SWARM_NETWORK=edge"]`)}, `"A=edge","TRAEFIK_PROVIDERS_SWARM_NETWORK=edge-overlayd"`},
		"another network's flag":     {"edge", []string{containerSpec(`"Args":["--providers.swarm.network=edge2"]`)}, `network=edge2"`},
		"label of Traefik 3":         {"edge", []string{`"Labels":{"traefik.swarm.network":"edge"}`}, `"s","traefik.swarm.network":"edge-overlayd"}`},
		"the added label goes":       {"edge", []string{routed}, `"Labels":{"com.docker.stack.namespace":"s","traefik.http`},
		"the added label is needed":  {"edge", []string{routed, meshPort}, `"traefik.docker.network":"edge-overlayd"`},
		"its kind is that of others": {"edge shop_default", []string{`"Labels":{"traefik.swarm.lbswarm":"true"}`}, `"traefik.swarm.network":"edge-overlayd"`},
		"a job stays":                {"edge", []string{job}, `"Target":"id-edge"}`},
	} {
		m := newModel(t)
		m.addNetwork("edge-b", `"Internal":true`)
		m.addService("proxy", "edge", traefik)
		s := m.addService("s_x", c.networks, c.fields...)
		if m.finish(forward); !strings.Contains(string(s.Spec.raw), c.want) {
			t.Errorf("%s: the spec is\n%s, want\n%s", name, s.Spec.raw, c.want)
		}
	}
}

func TestRefusalsAndWarnings(t *testing.T) {
	failing := func(m model) {
		s := m.services[0]
		s.tasks[0].Status.State, s.tasks[0].Status.Err = "failed", "exit 1"
	}
	add := func(networks string, fields ...string) func(model) {
		return func(m model) { m.addService("x", networks, fields...) }
	}
	for name, c := range map[string]struct {
		change           func(model)
		options          Options
		refusal, warning string
	}{
		"nothing":           {change: func(model) {}},
		"no daemon":         {change: func(m model) { m.cluster.err = errors.New("not running") }, refusal: "not running"},
		"no plugin":         {change: func(m model) { m.nodes[1].Description.Engine.Plugins = nil }, refusal: "h2 lacks the plugin"},
		"no member":         {change: func(m model) { m.cluster.nodes = m.cluster.nodes[:1] }, refusal: "h2 is not in"},
		"member on a VPN":   {change: func(m model) { m.cluster.nodes[1].Addresses, m.cluster.members = nil, map[string]string{"h2": "mh2"} }},
		"daemon down":       {change: func(m model) { m.cluster.nodes[1].Status = "down" }, refusal: "h2 does not answer"},
		"drained worker":    {change: func(m model) { m.cluster.nodes[1].Status, m.nodes[1].Spec.Availability = "down", "drain" }},
		"no common manager": {change: func(m model) { m.cluster.nodes[0].Role = "worker" }, refusal: "node promote"},
		"unhealthy":         {change: failing, refusal: "1 of its 2 tasks run (last error: exit 1)"},
		"updating":          {change: func(m model) { m.services[0].UpdateStatus.State = "updating" }, refusal: "in progress"},
		"paused long ago":   {change: func(m model) { m.services[0].UpdateStatus.State = "paused" }},
		"paused half way": {change: func(m model) {
			s := m.addService("x", "edge", containerSpec(`"Image":"new"`))
			s.UpdateStatus.State, s.tasks[1].Spec.ContainerSpec = "rollback_paused", []byte(`{"Image":"old"}`)
		}, refusal: "is paused"},
		"full nodes":               {change: add("edge", onePerNode, gentle), refusal: "--update-order stop-first x"},
		"host port on the manager": {change: add("edge", one, hostPort, gentle, onManager), refusal: "--update-order stop-first x"},
		"no memory for a second": {change: func(m model) {
			add("edge", one, gentle, `"TaskTemplate":{"Resources":{"Reservations":{"MemoryBytes":6}}}`)(m)
			m.nodes[0].Description.Resources.MemoryBytes = 10
		}, refusal: "--update-order stop-first x"},
		"pinned to a paused node": {change: func(m model) { add("edge", one, onManager)(m); m.nodes[0].Spec.Availability = "pause" }, refusal: "room for 0 of"},
		"published":               {change: add("edge", meshPort), warning: "trusted proxies"},
		"unhealthy, unmoved":      {change: failing, options: Options{Networks: []string{"shop_default"}}},
		"unhealthy rollback":      {change: func(m model) { m.finish(forward); failing(m) }, options: back},
		"host port":               {change: add("edge", global, hostPort, gentle), refusal: "--update-order stop-first x"},
		"spare host":              {change: add("edge", one, hostPort, gentle)},
		"paused node":             {change: func(m model) { add("edge", global)(m); m.nodes[1].Spec.Availability = "pause" }, refusal: "paused node h2"},
		"wrong label":             {change: add("shop_default", edgeLabel), refusal: "names no network of the service x"},
		"running job":             {change: func(m model) { m.addService("x", "edge", job).tasks[0].Status.State = "running" }, refusal: "job x is running", warning: "job x stays"},
		"ran once": {change: func(m model) {
			m.addService("x", "edge", one, `"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}`).tasks[0].Status.State = "complete"
		}, warning: "job x stays"},
		"IPv6":             {change: func(m model) { m.network("edge").EnableIPv6 = true }, refusal: "has IPv6"},
		"IPAM plugin":      {change: func(m model) { m.network("edge").IPAM.Driver = "x" }, refusal: "IPAM plugin"},
		"name taken":       {change: func(m model) { m.addNetwork("edge-overlayd", `"Attachable":true`) }, refusal: "edge-overlayd exists"},
		"plain twin":       {change: func(m model) { m.advance(forward); m.network("edge").Options = map[string]string{"encrypted": ""} }, refusal: "edge-overlayd exists"},
		"ingress":          {change: func(model) {}, options: Options{Networks: []string{"ingress"}}, refusal: "ingress is not"},
		"subnet of a node": {change: func(model) {}, options: Options{Subnets: map[string]netip.Prefix{"edge": prefixes("192.0.2.0/24")[0]}}, refusal: "contains a node"},
		"full pool":        {change: func(m model) { m.Cluster.DefaultAddrPool = prefixes("10.0.0.0/23") }, refusal: "--subnet edge=CIDR"},
		"unknown option":   {change: func(m model) { m.network("edge").Options = map[string]string{"x": "", mtuOption: "1400"} }, warning: "options x."},
		"remote container": {change: func(m model) { m.addContainer("c", false) }, warning: "docker network connect edge-overlayd c"},
		"qualified name":   {change: add("edge", containerSpec(`"Env":["A=web.edge:80"]`)), warning: "contain web.edge."},
		"trusted subnet":   {change: add("edge", containerSpec(`"Args":["--trust=10.0.1.0/24"]`)), warning: "contain 10.0.1.0/24"},
		"another proxy":    {change: add("edge", containerSpec(`"Env":["CADDY_INGRESS_NETWORKS=edge"]`)), warning: "contain edge."},
		"only a word":      {change: add("edge", containerSpec(`"Env":["CHANNEL=edge","HOST=a.edge"]`))},
		"Traefik's file":   {change: add("edge", traefik), warning: "configuration file of x"},
	} {
		m := newModel(t)
		m.addService("web", "edge")
		c.change(m)
		p := plan(m.snapshot, c.options)
		p.Warnings = slices.DeleteFunc(p.Warnings, func(text string) bool { return strings.Contains(text, "With --in-place") })
		for want, got := range map[*string][]string{&c.refusal: p.Refusals, &c.warning: p.Warnings} {
			if text := strings.Join(got, "\n"); !strings.Contains(text, *want) || *want == "" && text != "" {
				t.Errorf("%s: got %q, want %q", name, text, *want)
			}
		}
	}
}

// TestFailedAttach covers a service whose tasks all have the twin, and fail there.
func TestFailedAttach(t *testing.T) {
	m := newModel(t)
	s := m.addService("web", "edge", one, gentle)
	for !s.hasTaskOn("id-edge-overlayd") {
		m.advance(forward)
	}
	s.UpdateStatus.State, s.tasks[0].Status.State = "paused", "starting"
	if got := steps(plan(m.snapshot, forward)); !strings.HasPrefix(got, "attach web") {
		t.Errorf("the migration goes on with %s", got)
	}
	m.cluster.err = errors.New("not running")
	if p := plan(m.snapshot, back); steps(p) != "check edge, detach web, remove edge-overlayd" || len(p.Refusals) > 0 {
		t.Errorf("the rollback is %s, with the refusals %q", steps(p), p.Refusals)
	}
}

func TestStackChanges(t *testing.T) {
	m := newShop(t)
	n := m.network("shop_default")
	n.Internal, n.Options, n.Labels["cost"] = true, map[string]string{"encrypted": "", "com.docker.network.driver.overlay.vxlanid_list": "4097"}, "$5"
	const external = "networks:\n  edge:\n    name: edge-overlayd\n    external: true\n"
	want := []StackChange{{"blog", external}, {"front", external + "# In the command or environment of traefik: --providers.swarm.network=edge-overlayd\n"}, {"shop", external + `  default:
    name: shop_default-overlayd
    driver: overlayd:swarm
    internal: true
    driver_opts:
      encrypted: ""
    labels:
      cost: "$$5"
    ipam: {config: [{subnet: 10.255.254.0/24}]}
services:
  admin:
    deploy:
      labels:
        traefik.docker.network: edge-overlayd
`}}
	check := func() {
		t.Helper()
		if got := plan(m.snapshot, forward).Stacks; !slices.Equal(got, want) {
			t.Fatalf("got\n%v, want\n%v", got, want)
		}
	}
	for more := true; more; more = m.advance(forward) {
		check()
	}
	m.networks = slices.DeleteFunc(m.networks, func(n dockerapi.Network) bool { return n.Name == "edge" })
	check()
	if got := m.twin("edge").Labels["overlayd.v1.twin-of"]; got != "edge" || !m.twin("edge").Attachable {
		t.Errorf("the twin is %+v", m.twin("edge"))
	}
}

func TestTwinNames(t *testing.T) {
	long := strings.Repeat("a", 62)
	if a, b := twinName(long+"1"), twinName(long+"2"); len(a) != 63 || a == b {
		t.Errorf("the twins are %s and %s", a, b)
	}
}

func TestLastFree(t *testing.T) {
	for _, c := range []struct {
		pools  string
		length int
		taken  string
		want   string
	}{
		{"10.0.0.0/8", 24, "10.0.0.0/24", "10.255.255.0/24"},
		{"10.0.0.0/8", 24, "10.255.0.0/16 10.254.255.7/32", "10.254.254.0/24"},
		{"10.0.0.0/8", 16, "10.255.3.0/24 2001:db8::/32", "10.254.0.0/16"},
		{"10.0.0.0/24 172.16.0.0/20", 23, "", "172.16.14.0/23"},
		{"10.0.0.0/8", 24, "0.0.0.0/0", "invalid Prefix"},
	} {
		if got := lastFree(prefixes(c.pools), c.length, prefixes(c.taken)); got.String() != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestBackendGetsItsLabelWithTheTwin(t *testing.T) {
	m := newModel(t)
	s := m.addService("web", "edge", routed)
	for !s.Spec.on("id-edge-overlayd") {
		m.advance(forward)
	}
	if got := s.Spec.Labels; got[dockerLabel] != "edge" || got["overlayd.v1.added-label"] != dockerLabel {
		t.Errorf("the labels are %v", got)
	}
}
