package migrate

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// route gives the model Docker's peers, and a device for each other address of h2.
func (m model) route(peers string, devices map[string]string) {
	m.underlay = &underlay{peers: convert.Addrs(strings.Fields(peers)), devices: map[netip.Addr]string{}}
	for _, n := range m.cluster.nodes {
		m.underlay.checked = append(m.underlay.checked, n.Name)
	}
	for address, device := range devices {
		m.underlay.devices[netip.MustParseAddr(address)] = device
	}
}

// addFinished adds a service that does not restart, and whose tasks have ended.
func (m model) addFinished(name string, fields ...string) {
	s := m.addService(name, "edge", append(fields, `"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}`)...)
	for i := range s.tasks {
		s.tasks[i].Status.State = "complete"
	}
}

const onManager = `"TaskTemplate":{"Placement":{"Constraints":["node.role==manager"]}}`

const onePerNode = `"TaskTemplate":{"Placement":{"MaxReplicas":1}}`

var readOnly = mounts(`{"Type":"volume","Source":"a","ReadOnly":true}`)

func mounts(list string) string { return containerSpec(`"Mounts":[` + list + `]`) }

func TestInvariants(t *testing.T) {
	const shared, private = "192.0.2.1 192.0.2.2", "198.51.100.1 198.51.100.2"
	devices := map[string]string{"192.0.2.1": "eth0", "198.51.100.1": "private", "192.0.2.2": "eth0", "198.51.100.2": "private", "203.0.113.2": "eth0"}
	advertise := func(m model, first, second string) {
		m.cluster.nodes[0].Addresses, m.cluster.nodes[1].Addresses = strings.Fields(first), strings.Fields(second)
		m.cluster.members = map[string]string{"h1": "mh1", "h2": "mh2"}
	}
	add := func(fields ...string) func(model) { return func(m model) { m.addService("x", "edge", fields...) } }
	mesh := func(dockers, exists, ours bool) func(model) {
		return func(m model) {
			m.addService("x", "edge", meshPort)
			if dockers {
				m.network("ingress").Options = map[string]string{"encrypted": ""}
			}
			if exists {
				m.cluster.networks = append(m.cluster.networks, &overlaydv1.ClusterNetwork{Name: "swarm-ingress", Ingress: true, Encrypted: ours})
			}
		}
	}
	aliased := func(second string) func(model) {
		return func(m model) {
			m.addNetwork(second, `"Attachable":true`)
			m.addService("a_db", "edge")
			m.addService("b_db", second)
			m.addService("x", "edge "+second)
		}
	}
	callsWeb := containerSpec(`"Args":["http://web"]`)
	for name, c := range map[string]struct {
		change  func(model)
		options Options
		want    string // names; ! marks a change
	}{
		"nothing": {change: func(model) {}},

		"one interface":                  {change: func(m model) { m.route(shared, devices) }, want: "path:all"},
		"floating IPs":                   {change: func(m model) { m.route(shared, devices); advertise(m, "203.0.113.1", "203.0.113.2") }, want: "path:all"},
		"Docker on floating IPs":         {change: func(m model) { m.route("203.0.113.1 203.0.113.2", devices) }, want: "path:all"},
		"a data path":                    {change: func(m model) { m.route(private, devices) }, want: "!path:198.51.100.1 !path:198.51.100.2"},
		"both on the data path":          {change: func(m model) { m.route(private, devices); advertise(m, "198.51.100.1", "198.51.100.2") }, want: "path:all"},
		"one has both":                   {change: func(m model) { m.route(private, devices); advertise(m, "198.51.100.1", "198.51.100.2 192.0.2.2") }, want: "!path:198.51.100.2"},
		"back from a VPN":                {change: func(m model) { m.route(shared, devices); advertise(m, "198.51.100.1", "198.51.100.2") }, options: back, want: "!path:h2"},
		"back, without peers":            {change: func(m model) { m.route("", devices) }, options: back},
		"back from a VPN, without peers": {change: func(m model) { m.route("", devices); advertise(m, "198.51.100.1", "198.51.100.2") }, options: back, want: "!path:h2"},
		"no peers":                       {change: func(m model) { m.route("", nil) }, want: "!path:unknown"},

		"an encrypted network":  {change: func(m model) { m.network("edge").Options = map[string]string{"encrypted": ""} }, want: "encryption:edge"},
		"a plain mesh":          {change: mesh(false, false, false)},
		"a new encrypted mesh":  {change: mesh(true, false, false), want: "encryption:ingress"},
		"a plain mesh exists":   {change: mesh(true, true, false), want: "!encryption:ingress"},
		"back to a plain mesh":  {change: mesh(false, true, true), options: back, want: "!encryption:ingress"},
		"both meshes encrypted": {change: mesh(true, true, true), options: back, want: "encryption:ingress"},
		"no filter":             {change: func(m model) { add(meshPort)(m); m.route(shared, nil) }, want: "ports:all"},
		"unknown filters":       {change: func(m model) { add(meshPort)(m); m.route(shared, nil); m.underlay.err = errors.New("no") }, want: "!ports:unknown"},
		"a silent or older node": {change: func(m model) {
			add(meshPort)(m)
			m.route(shared, nil)
			m.underlay.checked = m.underlay.checked[:1]
		}, want: "!ports:unknown"},
		"a filter": {change: func(m model) {
			add(meshPort)(m)
			m.route(shared, nil)
			m.underlay.filters = []*overlaydv1.Finding{{Node: "h2"}}
		}, want: "!ports:h2"},

		"a volume":                {change: add(one, volume), want: "data:x"},
		"a folder":                {change: add(one, mounts(`{"Type":"bind","Source":"/runner"}`)), want: "data:x"},
		"a volume on each node":   {change: add(volume), want: "data:x"},
		"start-first":             {change: add(volume, gentle), want: "!data:x"},
		"a volume of a slot":      {change: add(mounts(`{"Type":"volume","Source":"d{{.Task.Slot}}"}`)), want: "!data:x"},
		"start-first on one node": {change: add(one, volume, gentle), want: "data:x"},
		"start-first, host port":  {change: add(one, volume, gentle, hostPort), want: "!data:x"},
		"start-first, full node":  {change: add(one, volume, gentle, onePerNode), want: "!data:x"},
		"a read-only volume":      {change: add(readOnly, gentle), want: "data:x"},
		"a host port":             {change: add(one, hostPort), want: "ports:x"},
		"a host port that moves":  {change: add(one, hostPort, gentle, readOnly)},
		"a global service":        {change: add(global, volume)},
		"no local data": {change: add(one, mounts(`{"Type":"bind","Source":"/var/run/docker.sock"},{"Type":"tmpfs"},{"Type":"volume"},
			{"Type":"volume","Source":"b","VolumeOptions":{"DriverConfig":{"Name":"rexray"}}},
			{"Type":"volume","Source":"c","VolumeOptions":{"DriverConfig":{"Options":{"type":"nfs"}}}}`))},

		"the order of networks stays":   {change: aliased("old")},
		"the order of networks changes": {change: aliased("edge-legacy"), want: "!name:x/db"},

		"a stack's job":         {change: func(m model) { m.addFinished("s_x", one, callsWeb) }},
		"a job without servers": {change: func(m model) { m.addFinished("x", global) }},
		"a job of no stack":     {change: func(m model) { m.addFinished("x", one, callsWeb) }, want: "!job:x"},
		"a scheduled job":       {change: func(m model) { m.addFinished("s_x", global, `"Labels":{"swarm.cronjob.enable":"true"}`) }, want: "!job:s_x"},
		"a job that moves":      {change: func(m model) { m.addFinished("x", one, callsWeb) }, options: Options{RerunJobs: true}, want: "job:x"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t)
			m.addService("web", "edge")
			c.change(m)
			if c.options.Rollback {
				m.finish(Options{Accept: []string{"path"}})
			}
			var got, changes []string
			p := plan(m.snapshot, c.options)
			for _, x := range p.Invariants {
				if x.Change == "" {
					got = append(got, x.Name)
					continue
				}
				got, changes = append(got, "!"+x.Name), append(changes, x.Name)
			}
			if strings.Join(got, " ") != c.want || len(p.Refusals) != len(changes) {
				t.Fatalf("got %q with the refusals %q, want %q", got, p.Refusals, c.want)
			}
			c.options.Accept = changes
			m.finish(c.options)
		})
	}
}

func TestFinishedGlobalServiceDoesNotRunAgain(t *testing.T) {
	m := newModel(t)
	m.addService("web", "edge")
	m.addFinished("prune", global)
	if got := steps(plan(m.snapshot, forward)); strings.Contains(got, "prune") {
		t.Errorf("the steps are %s", got)
	}
}

func TestPausedNodes(t *testing.T) {
	for name, c := range map[string]struct {
		fields []string
		want   string
	}{
		"no data":         {[]string{one}, "[]"},
		"one node":        {[]string{volume, one}, "[h2 h3]"},
		"two of three":    {[]string{volume}, "[h3]"},
		"it excludes one": {[]string{volume, one, `"TaskTemplate":{"Placement":{"Constraints":["node.hostname!=h2"]}}`}, "[h3]"},
		"it names a node": {[]string{volume, one, `"TaskTemplate":{"Placement":{"Constraints":["node.hostname == h1"]}}`}, "[]"},
		"read-only":       {[]string{readOnly, one}, "[h2 h3]"},
		"a host port":     {[]string{hostPort, one}, "[h2 h3]"},
		"it would stall":  {[]string{volume, one, gentle, onePerNode}, "[]"},
	} {
		m := newModel(t)
		third := m.nodes[1]
		third.ID, third.Description.Hostname = "h3", "h3"
		m.nodes = append(m.nodes, third)
		m.addService("db", "edge", c.fields...)
		steps := plan(m.snapshot, forward).Steps
		restart := steps[slices.IndexFunc(steps, func(s Step) bool { return s.moved != nil })]
		if got := fmt.Sprint(restart.pause); got != c.want {
			t.Errorf("%s: %s are paused, want %s", name, got, c.want)
		}
	}
}

func TestAnonymousVolumeIsNamed(t *testing.T) {
	m := newModel(t)
	m.addService("db", "edge", mounts(`{"Type":"volume","Target":"/data"},{"Type":"tmpfs","Target":"/tmp"}`))
	got := plan(m.snapshot, forward).Warnings
	if len(got) != 2 || !strings.Contains(got[0], "addresses of all tasks") || !strings.Contains(got[1], "db at /data") {
		t.Errorf("the warnings are %q", got)
	}
}

func TestLosses(t *testing.T) {
	before := &observation{
		homes:     map[string]string{"db": "h1", "queue": "h2", "removed": "h1"},
		Answers:   map[string]answer{"open": accepted, "closing": accepted, "closed": refused, "filtered": silent, "unseen": accepted},
		Encrypted: map[string]bool{"mesh": true, "plain": false},
	}
	after := &observation{
		homes:     map[string]string{"db": "h2", "queue": "h2"},
		Answers:   map[string]answer{"open": accepted, "closing": refused, "closed": silent, "filtered": silent},
		Encrypted: map[string]bool{"mesh": false, "plain": false},
	}
	want := []string{"db has its data or host ports on h1, and runs on h2", "closed answered before, and does not now", "closing answered before, and does not now", "mesh is not encrypted"}
	if got, compared := losses(before, after); !slices.Equal(got, want) || compared != 6 {
		t.Errorf("got %q of %d", got, compared)
	}
}

func TestPolicedServicesAreNotProbed(t *testing.T) {
	m := newModel(t)
	m.addService("db", "edge", containerSpec(`"Labels":{"overlayd.policy.ingress":"web:80"}`))
	m.addService("queue", "edge")
	m.addService("web", "edge")
	m.cluster.policies = []*overlaydv1.Policy{{Network: "edge-overlayd", Name: "q", Source: "file", Select: "queue", Isolates: []string{"egress"}}}
	p := newPlanner(m.snapshot, forward)
	for i, want := range []bool{true, true, false} {
		if got := p.isPoliced(m.services[i]); got != want {
			t.Errorf("%s: got %t", m.services[i].Spec.Name, got)
		}
	}
}
