//go:build e2e

package interop

import (
	"net/netip"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestDockerNames resolves names in containers that have no DNS server of overlayd configured.
//
//test:docker
func TestDockerNames(t *testing.T) {
	hosts := dockers(t, 2, nil)
	a, b := hosts[0], hosts[1]
	join(t, []*member{a.member, b.member}, 1)
	a.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	a.has(network)
	b.has(network)
	var asked sync.Map
	resolver := &dns.Server{Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		asked.Store(q.Question[0].Name, true)
		r := new(dns.Msg).SetReply(q)
		rr, _ := dns.NewRR(q.Question[0].Name + " A 203.0.113.9")
		r.Answer = []dns.RR{rr}
		_ = w.WriteMsg(r)
	})}
	on(t, a.host, func() error {
		resolver.PacketConn = linktest.UDP(t, netip.MustParseAddrPort(a.address()+":53"))
		return link.SetUp("lo")
	})
	go resolver.ActivateAndServe()
	a.docker("network", "create", "private")
	a.sleeper("db", "--network", "private")
	a.sleeper("client", "--network", network, "--dns", a.address())
	b.sleeper("db", "--network", network, "--ip", "10.42.0.11", "--network-alias", "db.example.org")
	b.sleeper("App.New", "--network", network, "--ip", "10.42.0.12", "--network-alias", "a b")
	client := a.enter("client")
	is := func(name, want string) {
		t.Helper()
		settled(t, name+" to be "+want, func() (bool, string) {
			got := resolved(t, client, dockerDNS, name, dns.TypeA, 1)[0]
			return got == want, got
		})
	}
	is("db", "10.42.0.11")
	is("db.example.org", "10.42.0.11")
	is("app.new."+network, "10.42.0.12")
	is("example.com", "203.0.113.9")
	b.prints(`"a\s+b"`, "doctor")
	resolved(t, client, dockerDNS, "cache."+network, dns.TypeA, 0)
	if _, leaked := asked.Load("cache." + network + "."); leaked {
		t.Error("the query for a missing container has left the host")
	}

	t.Log("a name that Docker knows keeps Docker's answer")
	a.docker("network", "connect", "private", "client")
	is("db", a.addressOf("db", "private"))
	is("db."+network, "10.42.0.11")

	t.Log("a rename, also while the daemon is down")
	b.docker("rename", "App.New", "app")
	is("app", "10.42.0.12")
	b.kill()
	b.docker("rename", "app", "old")
	b.start()
	resolved(t, client, dockerDNS, "app."+network, dns.TypeA, 0)
	a.prints(`old +10.42.0.12`, "endpoint", "ls")
	b.docker("exec", "--detach", "old", "busybox", "ping", "client")
	a.prints(`\bold\b`, "capture", "old", "--time", "2s")

	t.Log("without the daemon, Docker answers")
	a.kill()
	is("old", "203.0.113.9")
	a.start()
	is("old", "10.42.0.12")

	t.Log("a stopped container keeps its network")
	b.docker("stop", "old", "db")
	b.ctl("network", "update", network, "--internal")
	b.prints(`stopped\s+ones\s+too`, "doctor")
	b.docker("start", "old")
	b.docker("rm", "--force", "old", "db")
	b.shows("^true$", "network", "inspect", "--format", "{{.Internal}}", network)
}
