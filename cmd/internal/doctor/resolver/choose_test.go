package resolver

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
)

//test:norace

func TestChoose(t *testing.T) {
	a := netip.MustParseAddr
	db, other := a("10.42.0.12"), a("203.0.113.9")
	own, docker, foreign := a("169.254.53.53"), a("127.0.0.11"), a("192.0.2.53")
	served, unserved := Known{[]netip.Addr{db}, true}, Known{[]netip.Addr{db}, false}
	for name, c := range map[string]struct {
		lookup Lookup
		known  Known
		want   Choice
		cause  cause.ID
	}{
		"both agree":                  {Lookup{Address: db}, served, UseKnown, ""},
		"a stale hosts file":          {Lookup{Address: other}, served, UseAnswer, cause.StepOtherAddress},
		"an outside name":             {Lookup{Address: other}, Known{}, UseAnswer, ""},
		"a misspelt name":             {Lookup{Server: foreign, Code: "NXDOMAIN"}, Known{}, Fail, cause.StepNoSuchName},
		"no server":                   {Lookup{}, Known{}, Fail, cause.StepNoNameServer},
		"the host's server is silent": {Lookup{Server: foreign, Inherited: true}, Known{}, FollowQuery, cause.StepNoDNSAnswer},
		"DNS is blocked":              {Lookup{Server: own}, served, FollowQuery, cause.StepNoDNSAnswer},
		"a dead server":               {Lookup{Server: foreign}, served, FollowQuery, cause.StepNoDNSAnswer},
		"a failing server":            {Lookup{Server: own, Code: "SERVFAIL"}, served, Fail, cause.StepNameServerFails},
		"Docker has lost the name":    {Lookup{Server: docker, Code: "NXDOMAIN"}, served, Fail, cause.StepNoSuchName},
		"another network":             {Lookup{Server: own, Code: "NXDOMAIN"}, unserved, UseKnown, ""},
		"a server for the outside":    {Lookup{Server: foreign, Code: "NXDOMAIN"}, served, UseKnown, cause.StepNameNotServed},
		"the host's resolv.conf":      {Lookup{Server: foreign, Inherited: true}, served, UseKnown, cause.StepNameNotServed},
		"no resolv.conf":              {Lookup{}, served, UseKnown, cause.StepNameNotServed},
	} {
		got, step := c.lookup.Choose("db", c.known)
		if got != c.want || step.GetCause() != string(c.cause) || strings.ContainsAny(step.GetDecision()+step.GetReason()+step.GetRemedy(), "{[") {
			t.Errorf("%s: %v, %v", name, got, step)
		}
	}
}

func TestSilentServerIsNotSaidToLackNames(t *testing.T) {
	server := netip.MustParseAddr("192.0.2.53")
	_, step := Lookup{Server: server, Inherited: true}.Choose("db", Known{[]netip.Addr{server.Next()}, true})
	if want := "its name server 192.0.2.53 does not answer"; step.GetReason() != want {
		t.Errorf("the reason is %q, want %q", step.GetReason(), want)
	}
}

func TestSilentDockerServerPointsUpstream(t *testing.T) {
	for server, want := range map[string]bool{"127.0.0.11": true, "192.0.2.53": false} {
		fix := Lookup{Server: netip.MustParseAddr(server)}.Unanswered("example.com").GetRemedy()
		if strings.Contains(fix, "SERVER:53/udp") != want {
			t.Errorf("%s: %s", server, fix)
		}
	}
}

func TestShared(t *testing.T) {
	for containers, want := range map[string]bool{
		"": false, "db": false, "shop-db-1 shop-db-12": false, "web.1.abc web.2.xyz": false, "shop-db-1 blog-db-1": true,
	} {
		if s := Shared("db", strings.Fields(containers)); (s != nil) != want {
			t.Errorf("%s: %v", containers, s)
		}
	}
}

func TestIsName(t *testing.T) {
	for text, want := range map[string]bool{"db": true, "api.example.com.": true, "blue/db": false, "192.0.2.1": false, "fd42::1": false, "a..b": false} {
		if IsName(text) != want {
			t.Errorf("%s: want %v", text, want)
		}
	}
}
