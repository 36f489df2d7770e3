package rules

import (
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// listed lets Docker know a container that has run on a network for an hour.
func listed(s snap, name, network string) *facts.ContainerState {
	c := &facts.ContainerState{
		Engine: facts.Docker, Name: name, Status: facts.Running, Inspected: true, Started: s.Time.Add(-time.Hour),
		Networks: []facts.Membership{{Network: network, Driver: "bridge", Masquerade: true}},
	}
	s.Containers = append(s.Containers, c)
	return c
}

func exited(s snap, c *facts.ContainerState, code int) *facts.ContainerState {
	c.Status, c.ExitCode, c.Finished = "exited", code, s.Time.Add(-time.Minute)
	return c
}

func restarting(s snap, c *facts.ContainerState, code int) {
	exited(s, c, code)
	c.Status, c.Restarts = facts.Restarting, 7
}

func looksUp(s snap, name string, outcome facts.Outcome) *facts.Attempts {
	a := attempted(s, s.Inner[0], "127.0.0.11:53", outcome)
	a.Protocol, a.Name, a.Trace = facts.DNS, name, nil
	return a
}

func TestRestartingContainers(t *testing.T) {
	starts := func(s snap, outcome facts.Outcome, count int) *facts.Attempts {
		a := attempted(s, s.Inner[0], "10.244.2.7:5432", outcome)
		a.Changing, a.Trace, a.Outcomes[outcome] = true, nil, count
		return a
	}
	check(t,
		row{"it is refused once in each run", func(s snap) { restarting(s, listed(s, "web", "shop"), 1); starts(s, facts.Refused, 1) },
			"risk attempts", "10.244.2.7 refuses them|web has restarted 7 times, and last exited with code 1"},
		row{"silence is no loss while it starts", func(s snap) { starts(s, facts.NoAnswer, 3) }, "risk attempts", ""},
		row{"a task that has crashed", func(s snap) { exited(s, listed(s, "web", "shop"), 2); starts(s, facts.Refused, 1) },
			"risk attempts", "exited with code 2"},
		row{"one refusal at an ordinary start", func(s snap) { listed(s, "web", "shop"); starts(s, facts.Refused, 1) }, "", ""},
		row{"it waits for its server", func(s snap) { starts(s, facts.Refused, 5).Outcomes[facts.Answered] = 1 }, "", ""},
		row{"it loses its routes as it stops", func(s snap) { starts(s, facts.Unroutable, 5) }, "", ""},
		row{"its server is not up yet", func(s snap) { starts(s, facts.Refused, 5).Inbound = true }, "", ""},
		row{"it waits for its next start", func(s snap) { restarting(s, listed(s, "app", "shop"), 1) },
			"risk engine_state", "container app: it has restarted 7 times|docker logs app|--container app"},
		row{"a job that ends well", func(s snap) { restarting(s, listed(s, "app", "shop"), 0) }, "", ""},
		row{"restarts long ago", func(s snap) { listed(s, "web", "shop").Restarts = 7 }, "", ""},
		row{"a stopped container", func(s snap) { exited(s, listed(s, "app", "shop"), 1) }, "", ""},
		row{"an unhealthy one", func(s snap) { listed(s, "web", "shop").Health = facts.Unhealthy }, "", ""},
		row{"that the user asks about", func(s snap) {
			listed(s, "web", "shop").Health = facts.Unhealthy
			restarting(s, listed(s, "other", "shop"), 1)
			s.Watch = &facts.Watch{Focus: &facts.Focus{Name: "web"}}
		}, "risk engine_state", "it is unhealthy"},
	)
}

func TestAdviceFollowsTheEngine(t *testing.T) {
	check(t,
		row{"the name of a stopped container", func(s snap) {
			listed(s, "web", "shop")
			listed(s, "blog-db-1", "blog").Networks[0].Aliases = []string{"db"}
			exited(s, listed(s, "shop-db-1", "shop"), 3).Networks[0].Aliases = []string{"db"}
			looksUp(s, "db", facts.ServerFailure)
		}, "risk lookups", "shop-db-1 does not run: it exited with code 3|docker logs shop-db-1"},
		row{"an alias on another network", func(s snap) {
			addOverlay(s, "10.0.1.0/24")
			listed(s, "web", "shop")
			listed(s, "db", "blog").Networks[0].Aliases = []string{"postgres"}
			looksUp(s, "postgres", facts.NoSuchName)
		}, "risk lookups", "db runs on another network"},
		row{"a misspelt name", func(s snap) {
			listed(s, "web", "shop")
			listed(s, "db", "shop")
			listed(s, "wiki", "blog")
			looksUp(s, "bd", facts.NoSuchName)
		}, "risk lookups", "shares a network with db;"},
		row{"an outside name on an internal network", func(s snap) {
			listed(s, "web", "back").Networks[0].Internal = true
			looksUp(s, "example.com", facts.ServerFailure)
		}, "risk attempts", "only on internal networks|back (bridge, internal)"},
		row{"a neighbour on an internal network", func(s snap) {
			listed(s, "web", "back").Networks[0].Internal = true
			addContainer(s, &s.Host, cni0, "db", "10.244.1.3/24")
			listed(s, "db", "back").Health = facts.Unhealthy
			endsAt(attempted(s, s.Inner[0], "10.244.1.3:5432", facts.Refused), "container db", cause.StepPortClosed)
		}, "risk attempts", "at container db: it says why|(db is unhealthy)|see `docker logs db`; the cure"},
	)
}

func TestUnpublishedPorts(t *testing.T) {
	refused := func(s snap, protocol facts.Protocol, requested string) *facts.ContainerState {
		a := attempted(s, s.Inner[0], "192.0.2.1:8080", facts.Refused)
		a.Namespace, a.Container, a.Inbound, a.Client, a.Protocol = s.Host.Inode, "", true, ip("192.0.2.9"), protocol
		a.Meant = &facts.Meant{Container: "web", Port: facts.Published{Protocol: facts.TCP, At: netip.MustParseAddrPort(requested), To: 80}}
		return listed(s, "web", "shop")
	}
	check(t,
		row{"protocol", func(s snap) { refused(s, facts.UDP, "0.0.0.0:8080") }, "risk attempts", "only for TCP|-p 8080:80/udp"},
		row{"address", func(s snap) { refused(s, facts.TCP, "127.0.0.1:8080") }, "risk attempts", "only on 127.0.0.1"},
		row{"crash", func(s snap) { exited(s, refused(s, facts.TCP, "0.0.0.0:8080"), 1) }, "risk attempts", "port 8080, does not run"},
		row{"driver", func(s snap) { refused(s, facts.TCP, "0.0.0.0:8080").Networks[0].Driver = "macvlan" }, "risk attempts", "shop (macvlan)"},
	)
}

func TestForwardedQueriesNeedNAT(t *testing.T) {
	forwarded := func(s snap, to string) {
		a := attempted(s, s.Inner[0], "127.0.0.11:53", facts.NoAnswer)
		a.Protocol, a.Trace.LeftFor = facts.DNS, ip(to)
	}
	check(t,
		row{"a public server", func(s snap) { forwarded(s, "203.0.113.53") }, "loss masquerade_missing", ""},
		row{"a private one", func(s snap) { forwarded(s, "192.168.7.53"); listed(s, "web", "shop") }, "loss masquerade_missing", ""},
		row{"other servers answer without NAT", func(s snap) {
			forwarded(s, "192.168.7.53")
			listed(s, "web", "shop")
			attempted(s, s.Inner[0], "192.168.7.9:443", facts.Answered)
		}, "risk unanswered", ""},
		row{"a routed network", func(s snap) { forwarded(s, "192.168.7.53"); listed(s, "web", "shop").Networks[0].Masquerade = false },
			"risk unanswered", ""},
	)
}
