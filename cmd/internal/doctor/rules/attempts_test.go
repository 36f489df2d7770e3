package rules

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// attempted adds 8 connections of a container with one outcome. Their test packet has left the host, and got no reply.
func attempted(s snap, from *facts.Namespace, server string, outcome facts.Outcome) *facts.Attempts {
	if s.Watch == nil {
		s.Watch = &facts.Watch{Window: 3 * time.Second, Containers: len(s.Inner)}
	}
	a := &facts.Attempts{
		Namespace: from.Inode, Container: from.Name, Protocol: facts.TCP, Client: from.Addresses()[0], Server: netip.MustParseAddrPort(server),
		Outcomes: map[facts.Outcome]int{outcome: 8},
	}
	a.Trace = &facts.Trace{End: &overlaydv1.Step{
		Cause: string(cause.StepLeftHost), Outcome: api.OutcomeUnknown, Place: "path to " + a.Server.Addr().String(), Decision: "no reply",
	}}
	s.Watch.Attempts = append(s.Watch.Attempts, a)
	return a
}

// endsAt lets the test packet be lost at a place.
func endsAt(a *facts.Attempts, place string, id cause.ID) *overlaydv1.Step {
	a.Trace = &facts.Trace{Located: true, End: &overlaydv1.Step{
		Cause: string(id), Outcome: api.OutcomeDrops, Place: place, Decision: "stops it", Reason: "it says why", Remedy: "the cure",
	}}
	return a.Trace.End
}

func TestFailingAttempts(t *testing.T) {
	const remoteDB, outside = "10.244.2.7:5432", "192.168.7.9:443"
	withDB := func(s snap) snap { addContainer(s, &s.Host, cni0, "db", "10.244.1.3/24"); return s }
	lookup := func(s snap, outcome facts.Outcome) *facts.Attempts {
		a := attempted(s, s.Inner[0], "192.168.7.53:53", outcome)
		a.Protocol, a.Name = facts.DNS, "api.example.com"
		return a
	}
	check(t,
		row{"all work", func(s snap) { attempted(s, s.Inner[0], remoteDB, facts.Answered) }, "", ""},
		row{"a server refuses", func(s snap) {
			endsAt(attempted(withDB(s), s.Inner[0], "10.244.1.3:5433", facts.Refused), "container db", cause.StepPortClosed)
		}, "risk attempts", "at container db: it says why; web to db:5433 (10.244.1.3): 8 of 8 refused|the cure"},
		row{"many clients at one place", func(s snap) {
			withDB(s)
			for i := range 20 {
				client := addContainer(s, &s.Host, cni0, fmt.Sprint("app", i), fmt.Sprintf("10.244.1.%d/24", 10+i))
				endsAt(attempted(s, client, "10.244.1.3:5433", facts.Refused), "container db", cause.StepPortClosed)
			}
		}, "risk attempts", "app0 to db:5433"},
		row{"the host, for a cause that no rule knows", func(s snap) {
			endsAt(attempted(s, s.Inner[0], outside, facts.NoAnswer), "this host", cause.StepKernel)
		}, "loss attempts", "at this host"},
		row{"Calico's blackhole for a pod that is gone", func(s snap) {
			endsAt(attempted(s, s.Inner[0], "10.244.1.9:80", facts.NoAnswer), "this host", cause.StepRouteRefused)
		}, "risk attempts", ""},
		row{"a dead server outside", func(s snap) { attempted(s, s.Inner[0], outside, facts.NoAnswer) }, "risk unanswered", "beyond it"},
		row{"silence within the cluster", func(s snap) { attempted(s, s.Inner[0], remoteDB, facts.NoAnswer) },
			"loss unanswered", "explain web 10.244.2.7:5432"},
		row{"a policy may deny it", func(s snap) {
			attempted(s, s.Inner[0], remoteDB, facts.NoAnswer)
			s.Daemon = &facts.Daemon{PolicySubnets: []netip.Prefix{prefix("10.244.0.0/16")}}
		}, "risk unanswered", "network policy"},
		row{"a policy does", func(s snap) {
			endsAt(attempted(s, s.Inner[0], remoteDB, facts.NoAnswer), "network blue", cause.StepPolicy)
		},
			"notice attempts", ""},
		row{"a rule knows the cause", func(s snap) {
			endsAt(attempted(s, s.Inner[0], remoteDB, facts.NoAnswer), "this host", cause.StepRule)
			s.Host.Firewall = recorded("forward_port")
			dropped(s, &s.Host, "NETFILTER_DROP")
		}, "notice firewall_drop", ""},
		row{"but not that of a refusal", func(s snap) {
			endsAt(attempted(withDB(s), s.Inner[0], "10.244.1.3:5433", facts.Refused), "container db", cause.StepPortClosed)
			s.Host.Firewall = recorded("forward_port")
			dropped(s, &s.Host, "NETFILTER_DROP")
		}, "risk attempts, notice firewall_drop", ""},
		row{"egress without NAT", func(s snap) { attempted(s, s.Inner[0], "203.0.113.9:443", facts.NoAnswer) },
			"loss masquerade_missing", "10.244.1.0/24 of cni0"},
		row{"one failure that is over", func(s snap) {
			a := attempted(s, s.Inner[0], remoteDB, facts.Answered)
			a.Outcomes[facts.Refused], a.Trace.Answered = 1, true
		}, "", ""},
		row{"datagrams to the outside", func(s snap) { attempted(s, s.Inner[0], outside, facts.NoAnswer).Protocol = facts.UDP },
			"notice attempts", "has no replies"},
		row{"only lo is left", func(s snap) { attempted(s, s.Inner[0], remoteDB, facts.Unroutable).Detached = true },
			"risk attempts", "container web has no interface"},
		row{"no such name", func(s snap) { lookup(s, facts.NoSuchName).Trace = nil }, "risk lookups", "web looks up api.example.com at 192.168.7.53"},
		row{"the name of a container on the same bridge", func(s snap) {
			a := lookup(withDB(s), facts.NoSuchName)
			a.Name, a.Trace = "db", nil
		}, "risk lookups", "db runs on the client's subnet"},
		row{"on another network", func(s snap) {
			addOverlay(s, "10.0.1.0/24")
			a := lookup(s, facts.NoSuchName)
			a.Name, a.Trace = "db", nil
		}, "risk lookups", "db runs on another network"},
		row{"a bridge's subnet hides the server", func(s snap) {
			a := attempted(s, s.Inner[0], "10.244.1.50:80", facts.NoAnswer)
			s.Matches = map[netip.Addr]facts.Route{a.Server.Addr(): {Dst: prefix("10.244.1.0/24"), Link: cni0}}
			endsAt(a, "this host", cause.StepHopSilent)
		}, "risk attempts", "10.244.1.0/24 of the bridge cni0, where no container has it"},
		row{"a dead name server", func(s snap) { lookup(s, facts.NoAnswer) }, "risk unanswered", "192.168.7.53:53/udp"},
		row{"its ICMP errors are rate-limited", func(s snap) { lookup(s, facts.NoAnswer).Outcomes[facts.Refused] = 1 },
			"risk attempts", "192.168.7.53 refuses them|resolv.conf"},
		row{"and a second one", func(s snap) { lookup(s, facts.NoAnswer).Replaced = true }, "risk lookups", "another one answers"},
	)
}

func TestAnsweredTestNamesNoPlace(t *testing.T) {
	s := flannelHost()
	a := attempted(s, s.Inner[0], "10.244.2.7:5432", facts.NoAnswer)
	a.Outcomes[facts.NoAnswer] = 5
	a.Trace.Answered, a.Trace.Arrived = true, true
	if found := Diagnose(s).Findings; len(found) != 1 || cause.Of(found[0]).ID != cause.AttemptsUnconfirmed || found[0].Place != "" {
		t.Errorf("the findings are %v, want an unconfirmed one without a place", found)
	}
}

func TestMissingReplyDoesNotBlameTheClient(t *testing.T) {
	for id, want := range map[cause.ID]string{cause.StepNoReply: "path to 10.244.2.7", cause.StepVanishes: "container web"} {
		s := flannelHost()
		end := attempted(s, s.Inner[0], "10.244.2.7:5432", facts.NoAnswer).Trace.End
		end.Cause, end.Place = string(id), "container web"
		if found := Diagnose(s).Findings; len(found) != 1 || found[0].Place != want {
			t.Errorf("%s: the findings are %v, want one at %s", id, found, want)
		}
	}
}

func TestDroppedRepliesAreNotIntended(t *testing.T) {
	s := flannelHost()
	s.Host.Firewall = recorded("forward_port")
	d := dropped(s, &s.Host, "NETFILTER_DROP")
	c := &scene{Snapshot: s, Losses: s.Evidence.Losses[0], in: &s.Host, host: true}
	rule := c.judge(d).rule
	banned, reply := d.Drop, d.Drop
	reply.TCPFlags, reply.Conn = kerneldrops.FlagSYN|kerneldrops.FlagACK, kerneldrops.ConnReply
	if !Deliberate(rule, &banned) || Deliberate(rule, &reply) {
		t.Errorf("a request is deliberate: %v; a reply: %v", Deliberate(rule, &banned), Deliberate(rule, &reply))
	}
}

func TestFocus(t *testing.T) {
	s := flannelHost()
	web, db := s.Inner[0], addContainer(s, &s.Host, cni0, "db", "10.244.1.3/24")
	db.Links[0].Up = false
	a := attempted(s, web, "192.168.7.9:443", facts.NoAnswer)
	s.Watch.Focus = &facts.Focus{Name: "web", Namespace: web.Inode, Addresses: web.Addresses()}
	res := Diagnose(s)
	if len(res.Findings) != 1 || res.Findings[0].Weight != api.WeightLoss || !merge.FocusFails(res) || res.Watch.Failed != 8 {
		t.Errorf("with a dead server: %v", res)
	}
	a.Outcomes = map[facts.Outcome]int{facts.Answered: 8}
	s.Host.Link(cni0).Forwards4 = false
	res = Diagnose(s)
	if len(res.Findings) != 1 || merge.FocusFails(res) || res.Watch.Attempts != 8 {
		t.Errorf("with faults that it does not notice: %v", res)
	}
}

// The client's host sees silence, and the server's host sees why.
func TestAttemptsOnTwoHosts(t *testing.T) {
	client, server := flannelHost(), flannelHost()
	server.Node, server.Inner[0].Links[0].Addresses[0] = "h2", prefix("10.244.1.7/24")
	attempted(client, client.Inner[0], "10.244.1.7:5432", facts.NoAnswer)
	in := attempted(server, server.Inner[0], "10.244.1.7:5432", facts.NoAnswer)
	in.Inbound, in.Client = true, ip("10.244.1.2")
	endsAt(in, "container web", cause.StepTCFilter)
	checkReworded(t, "two hosts", client, server)
	res := Diagnose(client, server)
	if len(res.Findings) != 1 || res.Findings[0].Node != "h2" || len(res.Findings[0].Attempts) != 2 || len(res.Watch.Nodes) != 2 {
		t.Errorf("got %v", res)
	}
}

func TestFocusAmongSnapshots(t *testing.T) {
	asked, other := flannelHost(), flannelHost()
	web := asked.Inner[0]
	attempted(asked, web, "10.244.2.7:5432", facts.Answered)
	asked.Watch.Focus = &facts.Focus{Name: "web", Namespace: web.Inode, Addresses: web.Addresses()}
	other.Node = "h2"
	attempted(other, other.Inner[0], "192.168.7.9:443", facts.NoAnswer) // that host has a container web too
	if res := Diagnose(other, asked); res.Watch.Container != "web" || merge.FocusFails(res) {
		t.Errorf("got %v", res)
	}
}
