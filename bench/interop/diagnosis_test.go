//go:build e2e

package interop

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/internal/doctortest"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/lab/faults"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// injectFault runs a script with the course's command fault, and returns the repair.
func injectFault(t *testing.T, at place, script string) (repair func()) {
	t.Helper()
	run := func(script string) (out []byte) {
		on(t, at, func() (err error) {
			var errs bytes.Buffer
			cmd := exec.Command("bash", "-ec", `fault() { bash -c "$FAULT" fault "$@"; }; `+script)
			cmd.Env, cmd.Stderr = append(os.Environ(), "FAULT="+faults.Script()), &errs
			if out, err = cmd.Output(); err != nil {
				return fmt.Errorf("%s: %w: %s", script, err, &errs)
			}
			return nil
		})
		return out
	}
	undo := string(run(script))
	return func() { run(undo) }
}

// patient is a container with a TCP server.
type patient struct {
	*container
	listener net.Listener
}

// relisten replaces the server's socket.
func (p *patient) relisten(t *testing.T, network, address string) (repair func()) {
	if p.listener != nil {
		p.listener.Close()
	}
	on(t, p, func() (err error) { p.listener, err = net.Listen(network, address); return err })
	go func(l net.Listener) {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}(p.listener)
	return func() { p.relisten(t, "tcp4", ":5432") }
}

// dials reports whether a real TCP connection opens.
func dials(from place, to string, within time.Duration) bool {
	return from.Do(func() error {
		c, err := net.DialTimeout("tcp", to, within)
		if err == nil {
			c.Close()
		}
		return err
	}) == nil
}

// ward is a cluster of three hosts with a container on each.
type ward struct {
	t        *testing.T
	router   place
	hosts    []*member
	patients []*patient
	engines  []*dockerHost
}

// dockerOn starts an engine with Docker's default bridge and iptables rules.
func dockerOn(t *testing.T, m *member) *dockerHost {
	linktest.Need(t, "dockerd", "docker", "busybox", "iptables")
	e, err := engine.New(engine.Bridge)
	linktest.Must(t, err)
	t.Cleanup(func() { linktest.Must(t, e.Close()) })
	h := &dockerHost{m, e}
	h.startEngine()
	return h
}

// inside returns a container of the engine as a place.
func (h *dockerHost) inside(name, network string) *container {
	ns, err := link.OpenNamespace(fmt.Sprintf("/proc/%d/ns/net", h.pid(name)))
	linktest.Must(h.t, err)
	h.t.Cleanup(func() { ns.Close() })
	return &container{ns, name, netip.MustParseAddr(h.addressOf(name, network))}
}

func newWard(t *testing.T, docker bool) *ward {
	linktest.Need(t, "ip", "nft", "iptables", "iptables-legacy")
	hosts, l := places(t, lab.IPv4, 3, nil)
	w := &ward{t: t, router: l.Router(), hosts: hosts}
	for _, m := range hosts {
		if docker {
			h := dockerOn(t, m)
			m.more, w.engines = h.drives(), append(w.engines, h)
		}
		m.start()
	}
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	var containers []*container
	if !docker {
		containers = attach(t, hosts)
	}
	for i, h := range w.engines {
		name := fmt.Sprint("web", i+1)
		h.has(network)
		h.sleeper(name, "--network", network, "--publish", "8081:5432")
		containers = append(containers, h.inside(name, network))
	}
	for _, c := range containers {
		p := &patient{container: c}
		p.relisten(t, "tcp4", ":5432")
		t.Cleanup(func() { p.listener.Close() })
		w.patients = append(w.patients, p)
	}
	return w
}

// discharge removes the containers while overlayd runs. The engines would wait for it.
func (w *ward) discharge() {
	for i, h := range w.engines {
		h.docker("rm", "--force", w.patients[i].name)
	}
}

// draw is one fault on one host.
type draw struct {
	*ward
	drawn
	victim, asker  *member
	client, server *patient
	source         *member // the client's host
}

// try injects a fault, and reports whether there is one finding, with its cause and its host.
func (w *ward) try(f drawn, random *rand.Rand) (right bool) {
	order := random.Perm(len(w.hosts))
	v, o := order[0], order[1]
	d := &draw{ward: w, drawn: f, victim: w.hosts[v], asker: w.hosts[order[1+random.IntN(2)]], client: w.patients[o], server: w.patients[v], source: w.hosts[o]}
	if f.at == "client" {
		d.client, d.server, d.source = d.server, d.client, d.victim
	}
	if f.flags&onVictim != 0 || f.custom == nil && random.IntN(3) == 0 {
		d.asker = d.victim
	}
	var gateway string
	on(w.t, d.victim.host, func() error {
		routes, err := netlink.RouteGet(net.ParseIP(w.hosts[o].address()))
		for _, r := range routes {
			gateway = r.Gw.String()
		}
		return err
	})
	fill := strings.NewReplacer("HOST", d.victim.address(), "OTHER", w.hosts[o].address(), "GATEWAY", gateway, "CLIENT", d.client.ip.String(), "SERVER", d.server.ip.String()).Replace
	if f.custom != nil {
		defer f.custom(d)()
	} else {
		defer injectFault(w.t, map[string]place{"router": w.router, "host": d.victim.host, "server": d.server, "client": d.client}[f.at], fill(f.inject))()
	}
	for _, m := range w.hosts {
		settled(w.t, "gossip to notice", func() (bool, string) {
			want := map[bool]int{true: 2, false: 1}[m == d.victim]
			return f.flags&slow == 0 || strings.Count(m.ctl("node", "ls"), "Down") >= want, f.name
		})
	}
	found, _ := d.asker.doctor("--cluster")
	first := append(found, finding{})[0]
	right = len(found) == 1 && slices.Contains(strings.Fields(f.check), first.Check) && first.Node == fmt.Sprint("n", v+1) && strings.Contains(first.Problem+first.Remedy, fill(f.words))
	w.t.Logf("%s on n%d, asked on %s: right=%v %+v", f.name, v+1, d.asker.host.Name(), right || f.check == "", found)
	d.compare()
	return right
}

// compare checks explain against a real connection.
func (d *draw) compare() {
	to, works, want := d.server.ip.String()+":5432", d.flags&connects != 0, api.OutcomeDrops
	if works {
		want = api.OutcomePasses
	}
	settled(d.t, "the effect of "+d.name, func() (bool, string) { return dials(d.client, to, 500*time.Millisecond) == works, "" })
	explain := func(args ...string) (outcome, text string) {
		out, errs, _ := d.source.try(append([]string{"explain", "-o", "json", d.client.ip.String(), to}, args...)...)
		var res struct{ Outcome string }
		_ = json.Unmarshal([]byte(out), &res) // then it has no outcome
		return res.Outcome, strings.Join(strings.Fields(out+errs), " ")
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		got, text := explain("--send")
		sawTheRule := d.flags&byChance != 0 && got == api.OutcomeDrops && strings.Contains(text, d.words) && strings.Contains(text, "NETFILTER_DROP")
		if got != want && !sawTheRule {
			d.t.Errorf("%s: a connection %s, but explain --send says %s", d.name, want, text)
		}
	})
	if got, text := explain(); got != want && (got != api.OutcomeUnknown || d.flags&undecided == 0) || d.check == "" && !strings.Contains(text, d.words) {
		d.t.Errorf("%s: a connection %s, but explain says %s", d.name, want, text)
	} else if got != want {
		d.t.Logf("%s: explain needs --send", d.name)
	}
}

// TestDiagnosis measures doctor and explain. It deals the faults at random to clusters with and without Docker, and doctor has one
// try for each. The soak deals each fault four times, with a new seed.
//
//test:alone
func TestDiagnosis(t *testing.T) {
	root(t)
	const wards, healthyRuns = 5, 50
	seed, rounds := uint64(1), 1
	if os.Getenv(soakEnv) != "" {
		seed, rounds = rand.Uint64(), 4
	}
	deck := slices.Repeat(drawnFaults, rounds)
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
	var hands [wards][]drawn // the odd ones have Docker
	for k, f := range deck {
		if k %= wards; f.flags&inDocker != 0 {
			k = k%(wards-1) | 1
		}
		hands[k] = append(hands[k], f)
	}
	var (
		all          sync.WaitGroup
		draws, right atomic.Int32
	)
	for i := range wards {
		all.Go(func() {
			t.Run(fmt.Sprintf("cluster %d, docker=%v", i, i%2 == 1), func(t *testing.T) {
				w, random := newWard(t, i%2 == 1), rand.New(rand.NewPCG(seed, uint64(i+1)))
				defer w.discharge()
				for run := range healthyRuns / wards { // from its first second on
					if found, code := w.hosts[run%3].doctor("--cluster"); len(found) > 0 || code != 0 {
						t.Errorf("healthy run %d: exit code %d, %+v", run, code, found)
					}
				}
				for _, f := range hands[i] {
					if w.try(f, random) {
						right.Add(1)
					}
					if f.check != "" {
						draws.Add(1)
					}
					w.hosts[0].sound("--cluster")
				}
			})
		})
	}
	all.Wait()
	t.Logf("seed %d: the first finding is right in %d of %d draws", seed, right.Load(), draws.Load())
	if 100*right.Load() < 95*draws.Load() {
		t.Error("that is less than 95 %")
	}
	if rounds > 1 {
		t.Run("twenty hosts", diagnoseMany)
	}
}

// diagnoseMany has so many hosts that doctor itself uses up the cores.
func diagnoseMany(t *testing.T) {
	doctortest.Exempt(t, "the VXLAN port of a node stays blocked")
	hosts, l := members(t, lab.IPv6, 20, nil)
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--encrypted")
	attach(t, hosts)
	for _, m := range hosts[:5] {
		if found, _ := m.doctor("--cluster"); len(found) > 0 {
			t.Errorf("healthy: %+v", found)
		}
	}
	injectFault(t, l.Router(), "fault drop forward udp dport 4789 ip6 daddr "+hosts[6].address())
	if found, _ := hosts[0].doctor("--cluster"); len(found) != 1 || found[0].Node != "n7" || found[0].Check != "vxlan_port" {
		t.Errorf("n7's port is closed: %+v", found)
	}
}

// TestExplainDockerBridge follows connections through docker_gwbridge, in both directions.
func TestExplainDockerBridge(t *testing.T) {
	hosts, _ := places(t, lab.IPv4, 2, nil)
	h, outsider := dockerOn(t, hosts[0]), hosts[1]
	h.more = h.drives()
	h.start()
	join(t, hosts[:1], 1)
	h.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	h.has(network)
	h.sleeper("web", "--network", network, "--publish", "8081:80")
	defer h.docker("rm", "--force", "web")
	web := h.inside("web", network)
	answerWith(t, outsider.host, "outsider")
	h.prints(`web: LOST: the container refuses`, "explain", outsider.address(), "n1:8081")
	answerWith(t, web, "web")
	for from, ends := range map[place][2]string{web: {"web", outsider.address() + ":80"}, outsider.host: {outsider.address(), h.address() + ":8081"}} {
		settled(t, "a connection", func() (bool, string) { return dials(from, ends[1], time.Second), ends[1] })
		h.prints(`Nothing that was checked stops it`, "explain", ends[0], ends[1])
		repair := injectFault(t, h.host, "fault iptables DOCKER-USER -p tcp --dport 80 -j REJECT")
		if h.prints(`(?s)LOST.*chain DOCKER-USER`, "explain", ends[0], ends[1]); dials(from, ends[1], time.Second) {
			t.Errorf("%s connects to %s", ends[0], ends[1])
		}
		repair()
	}
}
