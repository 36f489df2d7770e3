package migrate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// model is a snapshot that steps change as they would change a Swarm. A network's ID is its name with "id-" in front.
type model struct {
	*snapshot
	t testing.TB
}

func decode[T any](t testing.TB, text string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return v
}

// newModel has the manager h1, the worker h2, and the networks edge and shop_default.
func newModel(t testing.TB) model {
	m := model{&snapshot{engine: engine{NodeID: "h1"}}, t}
	for i, role := range []string{"manager", "worker"} {
		name, address := fmt.Sprint("h", i+1), fmt.Sprint("192.0.2.", i+1)
		m.nodes = append(m.nodes, decode[node](t, fmt.Sprintf(`{"ID":%q, "Spec":{"Role":%q,"Availability":"active"}, "Status":{"State":"ready","Addr":%q},
			"Description":{"Hostname":%[1]q,"Engine":{"Plugins":[{"Name":"overlayd:swarm"}]}}}`, name, role, address)))
		m.cluster.nodes = append(m.cluster.nodes, &overlaydv1.Node{Id: "m" + name, Name: "other-" + name, Role: role, Status: "ready", Addresses: []string{address}})
	}
	m.addNetwork("ingress", `"Ingress":true`)
	m.addNetwork("edge", `"Attachable":true`)
	m.addNetwork("shop_default", `"Labels":{"com.docker.stack.namespace":"shop"}`)
	return m
}

func (m model) addNetwork(name, fields string) {
	m.networks = append(m.networks, decode[dockerapi.Network](m.t, fmt.Sprintf(`{"Id":"id-%s","Name":%[1]q,"Driver":"overlay",
		"IPAM":{"Driver":"default","Config":[{"Subnet":"10.0.%d.0/24"}]},%s}`, name, len(m.networks), fields)))
}

func (m model) addService(name, networks string, more ...string) *service {
	s := &service{ID: name}
	m.setSpec(s, m.specOf(name, networks, more...))
	m.replaceTasks(s)
	m.services = append(m.services, s)
	return s
}

// specOf merges JSON objects into the spec of a service with two replicas. A name with an underscore belongs to a stack.
func (m model) specOf(name, networks string, more ...string) document {
	stack, short, inStack := strings.Cut(name, "_")
	var list []string
	for _, n := range strings.Fields(networks) {
		list = append(list, fmt.Sprintf(`{"Target":"id-%s","Aliases":[%q]}`, n, cmp.Or(short, name)))
	}
	d := (&spec{raw: fmt.Appendf(nil, `{"Name":%q,"Labels":{},"Mode":{"Replicated":{"Replicas":2}},"TaskTemplate":{"Networks":[%s]}}`, name, strings.Join(list, ","))}).document()
	if inStack {
		d.object("Labels")[stackLabel] = stack
	}
	for _, fields := range more {
		merge(d, (&spec{raw: []byte("{" + fields + "}")}).document())
	}
	return d
}

// addServices adds them in the order of their names, as a snapshot has them.
func (m model) addServices(networks string, all map[string][]string) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		m.addService(name, networks, all[name]...)
	}
}

func merge(into, from document) {
	for key, value := range from {
		if o, ok := value.(map[string]any); ok {
			merge(into.object(key), o)
		} else {
			into[key] = value
		}
	}
}

func (m model) setSpec(s *service, d document) {
	b, _ := json.Marshal(d)
	s.Spec = decode[spec](m.t, string(b))
}

func (m model) newTask(s *service, node string) task {
	t := task{ServiceID: s.ID, NodeID: node, DesiredState: "running"}
	t.Status.State, t.Spec.Networks = "running", s.Spec.networks()
	t.Spec.ContainerSpec, _ = json.Marshal(s.Spec.document().object("TaskTemplate")["ContainerSpec"])
	for _, x := range providerSettings(&s.Spec) {
		t.ID = x.network // a task of Traefik keeps the setting with which it started
	}
	if s.job() {
		t.Status.State = "complete"
	}
	return t
}

func (m model) replaceTasks(s *service) {
	s.tasks = []task{m.newTask(s, "h1"), m.newTask(s, "h2")}
	if r := s.Spec.Mode.Replicated; r != nil {
		s.tasks = s.tasks[:r.Replicas]
	}
}

func (m model) addContainer(name string, local bool) {
	m.containers = append(m.containers, &container{id: name, name: name, host: "h2", local: local, networks: map[string]dockerapi.Endpoint{"edge": {}}})
}

// advance makes the smallest change that the first step causes: it writes a spec, or replaces one task. It returns false at the end.
func (m model) advance(o Options) bool {
	m.t.Helper()
	p := plan(m.snapshot, o)
	if len(p.Refusals) > 0 {
		m.t.Fatal(p.Refusals)
	}
	i := slices.IndexFunc(p.Steps, func(s Step) bool { return s.Action != Check })
	if i < 0 {
		return false
	}
	if step := p.Steps[i]; step.moved != nil && step.Name == "shop_db" && step.service.Spec.writesLocalData() && !slices.Equal(step.pause, []string{"h2"}) {
		m.t.Fatal("the database may restart on another node")
	}
	switch step, s := p.Steps[i], p.Steps[i].service; {
	case step.Action == Create:
		n := step.move.to
		n.ID = "id-" + n.Name
		m.networks = append(m.networks, n)
		m.cluster.networks = append(m.cluster.networks, &overlaydv1.ClusterNetwork{DockerName: n.Name})
	case step.Action == Remove:
		m.networks = slices.DeleteFunc(m.networks, func(n dockerapi.Network) bool { return n.Name == step.Name })
	case step.Action == Connect:
		step.container.networks[step.move.to.Name] = dockerapi.Endpoint{}
	case step.Action == Disconnect:
		delete(step.container.networks, step.move.from.Name)
	case step.edit.changes(&s.Spec):
		d, _ := step.edit.apply(&s.Spec)
		m.setSpec(s, d)
	default:
		j := slices.IndexFunc(s.tasks, func(t task) bool { return !step.moved(&t) })
		s.tasks[j] = m.newTask(s, s.tasks[j].NodeID)
	}
	return true
}

func (m model) finish(o Options) {
	m.t.Helper()
	for m.advance(o) {
	}
}

// steps lists the groups of a plan, such as "attach a b, check c".
func steps(p *Plan) string {
	var out strings.Builder
	for i, s := range p.Steps {
		if i == 0 || s.Group != p.Steps[i-1].Group {
			out.WriteString(", " + string(s.Action))
		}
		out.WriteString(" " + s.Name)
	}
	return strings.TrimPrefix(out.String(), ", ")
}

func prefixes(text string) (out []netip.Prefix) {
	for word := range strings.FieldsSeq(text) {
		out = append(out, netip.MustParsePrefix(word))
	}
	return out
}

func (m model) twin(name string) *dockerapi.Network { return m.network(twinName(name)) }

func containerSpec(fields string) string { return `"TaskTemplate":{"ContainerSpec":{` + fields + `}}` }

const (
	one       = `"Mode":{"Replicated":{"Replicas":1}}`
	global    = `"Mode":{"Replicated":null,"Global":{}}`
	job       = `"Mode":{"Replicated":null,"ReplicatedJob":{}}`
	gentle    = `"UpdateConfig":{"Parallelism":1,"Order":"start-first"}`
	meshPort  = `"EndpointSpec":{"Ports":[{"Protocol":"tcp","TargetPort":80,"PublishedPort":80,"PublishMode":"ingress"}]}`
	hostPort  = `"EndpointSpec":{"Ports":[{"Protocol":"tcp","TargetPort":80,"PublishedPort":80,"PublishMode":"host"}]}`
	routed    = `"Labels":{"traefik.http.services.x.loadbalancer.server.port":"80"}`
	traefik   = `"TaskTemplate":{"ContainerSpec":{"Image":"registry.example:5000/traefik:v3@sha256:0"}}`
	volume    = `"TaskTemplate":{"Placement":{},"ContainerSpec":{"Mounts":[{"Type":"volume","Source":"data"}]}}`
	edgeLabel = `"Labels":{"traefik.docker.network":"edge"}`
)

// newShop has Traefik, three backends, a database, a job and a container.
func newShop(t testing.TB) model {
	m := newModel(t)
	m.addService("blog_app", "edge", routed)
	m.addService("front_traefik", "edge", global, hostPort, containerSpec(`"Args":["--providers.swarm.network=edge"]`))
	m.addService("shop_admin", "edge shop_default", routed, edgeLabel, gentle, containerSpec(`"Env":["API=http://web:8080/"]`))
	m.addService("shop_db", "shop_default", one, volume)
	m.addService("shop_seed", "shop_default", job)
	m.addService("shop_web", "edge shop_default", routed, containerSpec(`"Env":["DB=postgres://db:5432"]`),
		`"Future":{"Bytes":9007199254740993}`, `"TaskTemplate":{"Future":[1.50]}`)
	m.addContainer("tool", true)
	return m
}
