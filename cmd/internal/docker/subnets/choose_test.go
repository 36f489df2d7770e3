package subnets

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
)

// host has a gateway bridge, unless that is "", and further routes.
func host(bridge string, routes ...string) Host {
	if bridge != "" {
		routes = append(routes, bridge)
	}
	return Host{Name: "h", SurveySubnetsResponse: &peerv1.SurveySubnetsResponse{GatewayBridge: bridge, Used: routes}}
}

func TestGatewayBridge(t *testing.T) {
	const late, leftToDocker = "172.29.0.0/22", "invalid Prefix"
	for name, c := range map[string]struct {
		survey Survey
		pools  []string
		want   string
	}{
		"the first host":             {Survey{Hosts: []Host{host("")}}, nil, late},
		"as the others":              {Survey{Hosts: []Host{host(""), host("172.19.0.0/16"), host("172.18.0.0/16")}}, nil, "172.18.0.0/16"},
		"a project has that":         {Survey{Hosts: []Host{host("", "172.18.0.0/16"), host("172.18.0.0/16")}}, nil, late},
		"a VPN has the range":        {Survey{Hosts: []Host{host("", "172.28.0.0/14"), host(late)}}, nil, "172.27.0.0/22"},
		"a network has that":         {Survey{Hosts: []Host{host("")}, Cluster: convert.Prefixes([]string{"172.29.1.0/24"})}, nil, "172.29.4.0/22"},
		"an operator's choice":       {Survey{Hosts: []Host{host(""), host("10.1.0.0/16")}}, nil, late},
		"only older releases":        {Survey{Hosts: []Host{host("")}, Unknown: []string{"old"}}, nil, leftToDocker},
		"all is routed":              {Survey{Hosts: []Host{host("", "172.16.0.0/12")}}, nil, leftToDocker},
		"configured pools":           {Survey{Hosts: []Host{host(""), host(late)}}, []string{"10.8.0.0/16", "10.9.0.0/16", "fd00::/48"}, "10.9.252.0/22"},
		"as the others, in the pool": {Survey{Hosts: []Host{host(""), host("10.8.1.0/24")}}, []string{"10.8.0.0/16"}, "10.8.1.0/24"},
		"a small pool":               {Survey{Hosts: []Host{host("")}}, []string{"10.8.0.0/21"}, leftToDocker},
	} {
		got, ok := c.survey.GatewayBridge(convert.Prefixes(c.pools))
		if got.String() != c.want || ok != got.IsValid() {
			t.Errorf("%s: %v, %v, want %s", name, got, ok, c.want)
		}
	}
}

// dockerPicks returns the subnet that an engine gives its next network.
func dockerPicks(used []string) string {
	for second := 17; ; second++ {
		p := netip.MustParsePrefix(fmt.Sprintf("172.%d.0.0/16", second))
		if !slices.ContainsFunc(convert.Prefixes(used), p.Overlaps) {
			return p.String()
		}
	}
}

// Hosts with projects join one after the other. No engine then picks the subnet of any host's bridge, even after its projects are gone.
func TestNoEnginePicksABridge(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var joined []Host
		for range 1 + r.IntN(6) {
			var routes []string
			for range 1 + r.IntN(8) { // the first is docker0
				routes = append(routes, dockerPicks(routes))
			}
			bridge, ok := (&Survey{Hosts: append([]Host{host("", routes...)}, joined...)}).GatewayBridge(nil)
			if !ok {
				t.Fatalf("seed %d: there is no subnet for a host with %v", seed, routes)
			}
			joined = append(joined, host(bridge.String(), routes[:1+r.IntN(len(routes))]...))
		}
		for _, creator := range joined {
			picked := netip.MustParsePrefix(dockerPicks(creator.Used))
			for _, other := range joined {
				if picked.Overlaps(netip.MustParsePrefix(other.GatewayBridge)) {
					t.Fatalf("seed %d: a host with %v picks %v, and another has its bridge there", seed, creator.Used, picked)
				}
			}
		}
	}
}

var suggested = regexp.MustCompile(`--subnet (\S+)$`)

// Whatever the hosts use, the suggested subnet overlaps with none of it, and passes the check itself.
func TestSuggestionIsFree(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		draw := func() netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{172, byte(24 + r.IntN(6)), byte(r.IntN(256)), 0}), 14+r.IntN(17)).Masked()
		}
		survey, refused := &Survey{Cluster: []netip.Prefix{draw()}}, draw()
		for range 1 + r.IntN(40) {
			survey.Hosts = append(survey.Hosts, host("", draw().String()))
		}
		last := survey.Hosts[len(survey.Hosts)-1]
		last.Subnet, last.Conflict, last.Used = refused.String(), "the route", append(last.Used, refused.String())
		err := survey.Check([]netip.Prefix{refused})
		found := suggested.FindStringSubmatch(fmt.Sprint(err))
		if found == nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		free := netip.MustParsePrefix(found[1])
		if slices.ContainsFunc(survey.usedBy(survey.Hosts), free.Overlaps) || survey.Check([]netip.Prefix{free}) != nil {
			t.Fatalf("seed %d: %v does not suit all hosts", seed, free)
		}
	}
}

func TestCheck(t *testing.T) {
	conflicting := host("")
	conflicting.Subnet, conflicting.Conflict = "fd00:1::/64", "the route fd00:1::/48 dev wg0"
	three := []Host{host(""), host(""), conflicting}
	for name, c := range map[string]struct {
		survey  Survey
		subnets []string
		want    string
	}{
		"just large enough": {Survey{Hosts: three}, []string{"10.1.0.0/28"}, "<nil>"},
		"too small":         {Survey{Hosts: three}, []string{"10.1.0.0/29"}, "each of the 3 hosts takes an address in its last quarter: 172.29.0.0/28 is free"},
		"IPv6":              {Survey{Hosts: three}, []string{"10.1.0.0/24", "fd00:1::/64"}, "dev wg0 on host h: fd"},
		"a host is silent":  {Survey{Hosts: three, Unknown: []string{"x"}}, []string{"10.1.0.0/30"}, "is free on all hosts that answer"},
	} {
		if got := fmt.Sprint(c.survey.Check(convert.Prefixes(c.subnets))); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
