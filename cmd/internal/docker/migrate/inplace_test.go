package migrate

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
)

var inPlace = Options{InPlace: true, RerunJobs: true}

// simulation adds to a model what a Swarm does by itself: it creates, places, starts, restarts and stops tasks, each at random times.
type simulation struct {
	model
	*rand.Rand
	ids     int
	needs   map[string]string   // by service: the server without which its tasks exit at their start
	volumes map[string][]string // by service: the node with the data of each slot
	reruns  int                 // of jobs
}

func (m *simulation) id() string { m.ids++; return fmt.Sprint("id", m.ids) }

// drawSimulation has four nodes and up to eight services on three networks.
func drawSimulation(t *testing.T, seed uint64) *simulation {
	m := &simulation{model: newModel(t), Rand: rand.New(rand.NewPCG(seed, 0)), needs: map[string]string{}, volumes: map[string][]string{}}
	for _, name := range []string{"h3", "h4"} {
		n := m.nodes[1]
		n.ID, n.Description.Hostname = name, name
		m.nodes = append(m.nodes, n)
	}
	m.addNetwork("secret", `"Options":{"encrypted":"","rare":"1"}`)
	bySlot := mounts(`{"Type":"volume","Source":"d{{.Task.Slot}}"}`)
	kinds := [][]string{
		{}, {one, volume}, {volume}, {bySlot}, {bySlot, `"Mode":{"Replicated":{"Replicas":3}}`}, {global}, {job}, {hostPort},
		{global, `"TaskTemplate":{"Placement":{"Constraints":["node.role==worker"]}}`}, {`"Mode":{"Replicated":{"Replicas":0}}`},
		{`"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}`},
	}
	for i := range 1 + m.IntN(8) {
		networks := []string{"edge", "shop_default", "secret", "edge shop_default", "secret shop_default"}[m.IntN(5)]
		s := &service{ID: fmt.Sprint("s", i)}
		fields := slices.Clone(kinds[m.IntN(len(kinds))])
		if slices.Contains(fields, hostPort) {
			fields = []string{strings.Replace(hostPort, `"PublishedPort":80`, fmt.Sprint(`"PublishedPort":`, 80+i), 1)}
		}
		if i > 0 && m.IntN(2) == 0 {
			if server := m.services[m.IntN(i)]; !server.Spec.isJob() && server.replicas() > 0 && server.Spec.on("id-"+strings.Fields(networks)[0]) {
				m.needs[s.ID] = server.ID
				fields = append(fields, containerSpec(`"Env":["SERVER=`+[]string{server.ID, "hidden"}[m.IntN(2)]+`"]`))
			}
		}
		m.setSpec(s, m.specOf(s.ID, networks, fields...))
		m.services = append(m.services, s)
		for range 200 {
			m.tick(s)
		}
		if s.Spec.writesLocalData() {
			m.volumes[s.ID] = s.homesBySlot()
		}
	}
	return m
}

// tick makes one change to the tasks of a service.
func (m *simulation) tick(s *service) {
	if s.Spec.isJob() {
		return
	}
	m.orchestrate(s)
	if len(s.tasks) == 0 {
		return
	}
	i := m.IntN(len(s.tasks))
	switch t := &s.tasks[i]; {
	case t.DesiredState != "running":
		s.tasks = slices.Delete(s.tasks, i, i+1)
	case t.Status.State == "pending":
		fits := func(n node) bool {
			return n.Spec.Availability == "active" && (n.ID == t.NodeID || t.NodeID == "" && m.room(s, n.ID) > s.placedOn(n.ID))
		}
		nodes := slices.DeleteFunc(slices.Clone(m.nodes), func(n node) bool { return !fits(n) })
		if len(nodes) > 0 {
			t.NodeID, t.Status.State = nodes[m.IntN(len(nodes))].ID, "assigned"
		}
	case t.Status.State == "assigned":
		t.Status.State = "starting"
	case t.Status.State == "starting":
		m.start(s, t)
	}
}

func (m *simulation) start(s *service, t *task) {
	homes := m.volumes[s.ID]
	if homes != nil && (!slices.Contains(homes, t.NodeID) || s.Spec.hasDataBySlot() && homes[t.Slot-1] != t.NodeID) {
		m.t.Fatalf("slot %d of %s starts on %s, and the data are on %v", t.Slot, s.ID, t.NodeID, homes)
	}
	t.Status.State = "running"
	if server := m.service(m.needs[s.ID]); server != nil && server.count((*task).serving) == 0 {
		t.Status.State, t.Status.Err = "failed", "exit 1"
		if !s.Spec.hasRestartLimit() {
			t.DesiredState = "shutdown"
		}
	}
}

// orchestrate gives a service the tasks that its spec asks for.
func (m *simulation) orchestrate(s *service) {
	var slots []task
	if r := s.Spec.Mode.Replicated; r != nil {
		for slot := range r.Replicas {
			slots = append(slots, task{Slot: slot + 1})
		}
	} else if !slices.Contains(s.Spec.TaskTemplate.Placement.Constraints, nowhere) {
		for _, id := range m.candidates(&s.Spec) {
			slots = append(slots, task{NodeID: id})
		}
	}
	fills := func(t, slot task) bool { return t.Slot == slot.Slot && (slot.NodeID == "" || t.NodeID == slot.NodeID) }
	for i, t := range s.tasks {
		if !slices.ContainsFunc(slots, func(slot task) bool { return fills(t, slot) }) {
			s.tasks[i].DesiredState = "remove"
		}
	}
	for _, slot := range slots {
		if s.count(func(t *task) bool { return t.DesiredState == "running" && fills(*t, slot) }) == 0 {
			slot.ID, slot.DesiredState, slot.Status.State, slot.Spec.Networks = m.id(), "running", "pending", s.Spec.networks()
			s.tasks = append(s.tasks, slot)
		}
	}
}

// store passes a ledger through its stored form.
func (m *simulation) store(l ledger) {
	var err error
	m.ledger, err = parseLedger(&config{Spec: configSpec{Labels: l.labels()}})
	if err != nil {
		m.t.Fatal(err)
	}
}

// requests splits orders into the requests that a kill may come between.
func (m *simulation) requests(a *attempt, o *orders) (out []func()) {
	if o.save != nil {
		out = append(out, func() { m.store(ledger{moving: o.save, moved: m.ledger.moved}) })
	}
	for _, n := range holdChanges(m.nodes, o.pause) {
		out = append(out, func() { *m.node(n.ID) = n })
	}
	for _, u := range o.updates {
		out = append(out, func() {
			previous := u.service.Spec
			d, _ := u.edit.apply(&previous)
			m.setSpec(u.service, d)
			u.service.PreviousSpec = &previous
			if previous.isJob() && !u.service.isMarked() {
				m.reruns++
			}
			m.orchestrate(u.service)
		})
	}
	for _, n := range o.remove {
		out = append(out, func() {
			if slices.ContainsFunc(m.services, func(s *service) bool { return s.uses(n.ID) }) {
				m.t.Fatalf("%s is removed while it is in use", n.Name)
			}
			m.networks = slices.DeleteFunc(m.networks, func(x dockerapi.Network) bool { return x.ID == n.ID })
		})
	}
	for _, n := range o.create {
		out = append(out, func() { n.ID, a.created[n.Name] = m.id(), true; m.networks = append(m.networks, n) })
	}
	return out
}

// run moves all groups, and reports whether it has got that far with a number of requests.
func (m *simulation) run(o Options, budget int) bool {
	for {
		if m.ledger.moving == nil {
			p := newPlanner(m.snapshot, o)
			if len(p.moves) == 0 {
				return true
			}
			m.store(ledger{moving: p.recordOf(p.groups()[0]), moved: m.ledger.moved})
		}
		a := &attempt{options: o, driver: o.driver(), created: map[string]bool{}}
		for passes := 0; ; passes++ {
			orders := next(m.snapshot, a)
			for _, request := range m.requests(a, orders) {
				if budget--; budget < 0 {
					return false
				}
				request()
			}
			if orders.waiting == nil && a.jobs {
				break
			}
			if passes > 5000 {
				m.t.Fatalf("the move does not end: %v", orders.waiting)
			}
			a.jobs = a.jobs || orders.waiting == nil
			for _, s := range m.services {
				if m.IntN(4) > 0 {
					m.tick(s)
				}
			}
		}
		m.store(m.ledger.finished(a.driver))
	}
}

// portrait describes the specs, nodes and networks without the networks' IDs and drivers.
func (m *simulation) portrait() string {
	var lines, ids []string
	for _, s := range m.services {
		lines = append(lines, fmt.Sprintln(string(s.Spec.raw), s.count((*task).serving), s.PreviousSpec != nil && s.PreviousSpec.isMarked() && !s.Spec.isJob()))
	}
	for _, n := range m.nodes {
		lines = append(lines, fmt.Sprintln(n.Spec.Availability, len(n.Spec.Labels)))
	}
	for _, n := range m.networks {
		ids = append(ids, `"`+n.ID+`"`, n.Name)
		options := maps.Clone(n.Options)
		if options == nil {
			options = map[string]string{}
		}
		maps.Copy(options, m.ledger.moved[n.Name])
		lines = append(lines, fmt.Sprintln(n.Name, n.Subnets(), n.Labels, n.Attachable, options))
	}
	slices.Sort(lines)
	return strings.NewReplacer(ids...).Replace(strings.Join(lines, ""))
}

// TestSimulatedMoves kills drawn moves at drawn requests, and continues in a drawn direction.
//
//test:norace
func TestSimulatedMoves(t *testing.T) {
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := drawSimulation(t, seed)
			before, o := m.portrait(), inPlace
			for range m.IntN(4) {
				m.run(o, m.IntN(40))
				o.Rollback = m.IntN(2) == 0
			}
			m.run(o, 1<<30)
			if after := m.portrait(); after != before {
				t.Errorf("the Swarm was\n%s\nand is\n%s", before, after)
			}
			for _, n := range m.networks {
				if m.inUse(&n) && n.Driver != o.driver() {
					t.Errorf("%s has the driver %s", n.Name, n.Driver)
				}
			}
			if o.Rollback && len(m.ledger.labels()) > 0 {
				t.Errorf("the ledger keeps %v", m.ledger.labels())
			}
		})
	}
}

// A deployment between a kill and the next run must survive, and a job runs once.
func TestDeploymentDuringAMove(t *testing.T) {
	m := &simulation{model: newModel(t), Rand: rand.New(rand.NewPCG(1, 0))}
	web := m.addService("web", "edge")
	web.tasks[0].Slot, web.tasks[1].Slot = 1, 2
	m.addService("seed", "edge", job).tasks = nil
	if m.run(inPlace, 2) || !web.Spec.isStopped() {
		t.Fatal("the move has not stopped the service")
	}
	m.setSpec(web, m.specOf("web", "edge", `"Mode":{"Replicated":{"Replicas":5}}`))
	late := m.addService("late", "edge", one)
	m.run(inPlace, 1<<30)
	id := m.network("edge").ID
	if web.replicas() != 5 || !web.Spec.on(id) || late.replicas() != 1 || !late.Spec.on(id) || m.reruns != 1 {
		t.Errorf("the job has run %d times, and the specs are %s", m.reruns, m.specs())
	}
}

// Each of these would keep the other services down for good.
func TestStalledAttemptStartsTheRest(t *testing.T) {
	for name, block := range map[string]func(model){
		"a server that needs its client":  func(m model) { m.ledger.moving.Members[1].After = []string{"db"} },
		"a container that cannot connect": func(m model) { delete(m.containers[0].networks, "edge") },
		"a task without a node": func(m model) {
			d, _ := restoreSome(m.ledger.moving.Members[0].Spec, nil, 1).apply(&m.services[0].Spec)
			m.setSpec(m.services[0], d)
		},
	} {
		m := &simulation{model: newModel(t)}
		m.addService("db", "edge", one, volume)
		web := m.addService("web", "edge")
		m.addContainer("tool", true)
		m.ledger.moving = newPlanner(m.snapshot, inPlace).recordOf([]string{"edge"})
		for _, s := range m.services {
			d, _ := stop(nil).apply(&s.Spec)
			m.setSpec(s, d)
			s.tasks = nil
		}
		block(m.model)
		for _, impatient := range []bool{false, true} {
			a := &attempt{driver: overlayDriver, impatient: impatient}
			for range 3 {
				for _, request := range m.requests(a, next(m.snapshot, a)) {
					request()
				}
			}
			if web.isMarked() == impatient {
				t.Errorf("%s: impatient is %v, and the spec is %s", name, impatient, web.Spec.raw)
			}
		}
	}
}

func TestAcceptingDataKeepsHomesThatWork(t *testing.T) {
	m := newModel(t)
	m.addService("db", "edge", one, volume)
	o := Options{InPlace: true, Accept: []string{"data"}}
	m.ledger.moving = newPlanner(m.snapshot, o).recordOf([]string{"edge"})
	for state, want := range map[string]string{"ready": "[h1]", "down": "[]"} {
		m.nodes[0].Status.State = state
		v := &mover{snapshot: m.snapshot, attempt: &attempt{options: o}, group: m.ledger.moving}
		if got := fmt.Sprint(v.starters()[0].homes); got != want {
			t.Errorf("h1 is %s, and the homes are %s", state, got)
		}
	}
}

func TestGroups(t *testing.T) {
	m := newShop(t)
	m.addNetwork("blog", `"Internal":true`)
	m.addNetwork("unused", `"Internal":true`)
	db := m.addService("x_db", "blog", one, volume)
	db.tasks[0].Status.Timestamp = db.tasks[0].CreatedAt.Add(30 * time.Second)
	m.addService("x_files", "blog", one, volume, containerSpec(`"Env":["DB=db"]`))
	got := fmt.Sprint(planInPlace(m.snapshot, inPlace).Groups)
	const want = "[{[blog] [x_db x_files] [] 35 45 false} " +
		"{[edge shop_default] [blog_app front_traefik shop_admin shop_db shop_seed shop_web] [tool] 5 15 false}]"
	if got != want {
		t.Errorf("the groups are\n%s, want\n%s", got, want)
	}
}

func TestRefusalsInPlace(t *testing.T) {
	add := func(fields ...string) func(model) { return func(m model) { m.addService("x", "edge", fields...) } }
	paused := func(fields ...string) func(model) {
		return func(m model) { add(fields...)(m); m.nodes[0].Spec.Availability = "pause" }
	}
	for name, c := range map[string]struct {
		change  func(model)
		refusal string
	}{
		"start-first with a host port": {change: add(global, hostPort, gentle)},
		"a volume for each slot":       {change: add(mounts(`{"Type":"volume","Source":"d{{.Task.Slot}}"}`))},
		"a gap in the slots": {change: func(m model) {
			m.addService("x", "edge", mounts(`{"Type":"volume","Source":"d{{.Task.Slot}}"}`)).tasks[1].Slot = 3
		}, refusal: "--accept data:x"},
		"a paused node":             {change: paused()},
		"data on a paused node":     {change: paused(one, volume), refusal: "paused node h1"},
		"no room but a paused node": {change: paused(onePerNode), refusal: "room for 1 of the 2 tasks"},
		"a job":                     {change: add(job), refusal: "--rerun-jobs"},
		"a remote container":        {change: func(m model) { m.addContainer("c", false) }, refusal: "docker network disconnect edge c"},
		"a container with the ID": {change: func(m model) {
			m.addContainer("c", true)
			m.containers[0].mode, m.network("edge").ID = "0123456789ab", "0123456789abcdef"
		}, refusal: "--accept start:c"},
		"a twin":      {change: func(m model) { m.advance(forward) }, refusal: "migration by twins"},
		"two subnets": {change: func(m model) { m.network("edge").SetSubnets("default", prefixes("10.1.0.0/24 10.2.0.0/24")) }, refusal: "2 subnets"},
		"unhealthy":   {change: func(m model) { m.services[0].tasks[0].Status.State = "failed" }, refusal: "not ready"},
	} {
		m := newModel(t)
		m.addService("web", "edge")
		c.change(m)
		got := strings.Join(planInPlace(m.snapshot, Options{InPlace: true}).Refusals, "\n")
		if !strings.Contains(got, c.refusal) || c.refusal == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, c.refusal)
		}
	}
}

// TestStoredLedger reads what the first release with moves in place writes.
func TestStoredLedger(t *testing.T) {
	text, err := os.ReadFile("testdata/ledger-1.json")
	if err != nil {
		t.Fatal(err)
	}
	labels := decode[map[string]string](t, string(text))
	l, err := parseLedger(&config{Spec: configSpec{Labels: labels}})
	if err != nil || !maps.Equal(l.labels(), labels) {
		t.Errorf("it is written again as %v (%v)", l.labels(), err)
	}
	labels[marks.Moving] = strings.Replace(labels[marks.Moving], `"Format":1`, `"Format":2`, 1)
	if _, err := parseLedger(&config{Spec: configSpec{Labels: labels}}); err == nil {
		t.Error("a newer format is accepted")
	}
}

// FuzzLedger puts any text where a move has saved its group.
func FuzzLedger(f *testing.F) {
	m := newShop(f)
	p := newPlanner(m.snapshot, inPlace)
	seed, _ := json.Marshal(p.recordOf([]string{"edge", "shop_default"}))
	f.Add(string(seed))
	f.Add(`{"Format":1,"Networks":[{"Name":"edge"}],"Members":[{"ID":"shop_db","Spec":{"Replicas":-1},"Homes":["h9"],"After":["shop_db"]}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		m := newShop(t)
		l, err := parseLedger(&config{Spec: configSpec{Labels: map[string]string{marks.Moving: text}}})
		if err != nil {
			return
		}
		m.ledger = l
		if !planInPlace(m.snapshot, inPlace).Resumes() {
			t.Error("the plan ignores the unfinished move")
		}
		next(m.snapshot, &attempt{driver: overlayDriver})
	})
}
