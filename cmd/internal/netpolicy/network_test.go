package netpolicy

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/policy"
)

const dbSpec = `{"select":"db","ingress":[{"from":["api","tier=admin"],"ports":["5432"]}]}`

// shop has the Docker container db on this host at 10.0.0.1. Another host has a task, a labelled container, a gateway interface and a
// spare address, at 2 to 5.
func shop(specs ...string) *Network {
	n := &Network{Network: &statev1.Network{Name: "shop-default", Docker: &statev1.DockerNetwork{Name: "shop_default"}}, Self: "here", Endpoints: map[string]*statev1.Endpoint{}}
	for i, e := range []*statev1.Endpoint{
		{Node: "here", Container: &statev1.Container{Name: "shop_db_1", Services: []string{"db"}}},
		{Node: "there", Container: &statev1.Container{Name: "shop_api.1.x", Task: "x", Services: []string{"shop_api"}}},
		{Node: "there", Name: "console", Traits: &statev1.Traits{Labels: []string{"tier=admin"}}},
		{Node: "there", Host: true},
		{Node: "there", Spare: true},
		{Service: &statev1.Service{Name: "shop_api", Aliases: []string{"api"}}},
	} {
		e.Id, e.Ips = fmt.Sprint(i+1), []string{fmt.Sprint("10.0.0.", i+1)}
		n.Endpoints[e.Id] = e
	}
	n.Records = []*endpoint.Record{{
		Data: endpoint.Data{ID: "1", IPs: []string{"10.0.0.1"}, Handover: true}, State: endpoint.State{Registration: endpoint.Confirmed, Link: endpoint.Up},
	}}
	stored := Stored{}
	for i, spec := range specs {
		stored.Apply(&statev1.Delta{Policy: &statev1.Policy{Network: "shop-default", Name: fmt.Sprint("p", i), Spec: spec}})
	}
	n.Policies = stored.Of(n.Network)
	return n
}

func toDB(source int) policy.Connection {
	src := netip.AddrFrom4([4]byte{10, 0, 0, byte(source)})
	return policy.Connection{Src: src, Dst: netip.MustParseAddr("10.0.0.1"), Protocol: policy.TCP, Port: 5432}
}

func TestWhoReachesDB(t *testing.T) {
	unknown := func(n *Network) { n.Endpoints["1"].Container = nil }
	for name, c := range map[string]struct {
		spec string
		edit func(*Network)
		want string
	}{
		"by a service's alias and a label": {dbSpec, nil, "23"},
		"containers are no hosts":          {`{"select":"db","ingress":[{"from":["containers"]}]}`, nil, "23"},
		"hosts":                            {`{"select":"shop_db_1","ingress":[{"from":["hosts"]}]}`, nil, "4"},
		"not selected":                     {`{"select":"web","ingress":[]}`, nil, "23456"},
		"unknown, so closed":               {dbSpec, unknown, ""},
		"unknown under an audit":           {`{"select":"db","mode":"audit","ingress":[]}`, unknown, "23456"},
		"unknown under an egress policy":   {`{"select":"db","egress":[]}`, unknown, "23456"},
		"unknown, but all are selected":    {`{"select":"containers","ingress":[{"from":["api"]}]}`, unknown, "2"},
		"unknown, and labels are expected": {"", func(n *Network) { unknown(n); n.ExpectLabels = true }, ""},
		"described without the managers": {dbSpec, func(n *Network) {
			unknown(n)
			n.Records[0].Identity = endpoint.Identity{Described: true, Names: []string{"db"}}
		}, "23"},
		"the names of a predecessor": {dbSpec, func(n *Network) { n.Records[0].Registration = endpoint.Unreported }, ""},
		"its own label": {"", func(n *Network) {
			n.Records[0].Identity.Policy = `{"select":"containers","ingress":[{"from":["console"]}]}`
		}, "3"},
		"another's label":      {"", func(n *Network) { n.Endpoints["3"].Traits.Policy = `{"select":"containers","ingress":[]}` }, "23456"},
		"a spec of the future": {`{"select":"web","ingress":[],"unless":1}`, nil, ""},
	} {
		n := shop(strings.Fields(c.spec)...)
		if c.edit != nil {
			c.edit(n)
		}
		w, got := n.World(), ""
		for source := 2; source <= 6; source++ {
			if p := toDB(source); !w.Decide(w.At(p.Dst), policy.Ingress, p).Denied {
				got += fmt.Sprint(source)
			}
		}
		if got != c.want {
			t.Errorf("%s: %q reach it, want %q", name, got, c.want)
		}
	}
}

func TestOnlyTestedLabelsLeaveTheHost(t *testing.T) {
	n := shop(dbSpec)
	n.Records[0].Identity = endpoint.Identity{Labels: map[string]string{"tier": "db", "password": "x"}, Policy: dbSpec, Problem: "it is the image's"}
	due := n.Traits(n.World())
	if got := fmt.Sprint(due["1"].GetLabels(), due["1"].GetPolicy()); got != "[tier=db]" {
		t.Errorf("the managers get %s", got)
	}
	if n.Endpoints["1"].Traits = due["1"]; len(n.Traits(n.World())) > 0 {
		t.Error("they get it again")
	}
}

// A service with the endpoint mode dnsrr has no record, so only the task's host knows its name in the stack.
func TestShortNameOfATaskReachesOtherHosts(t *testing.T) {
	there := shop(dbSpec)
	there.Self = "there"
	there.Records[0].ID = "2"
	there.Records[0].Identity.Labels = map[string]string{StackLabel: "Shop"}
	if due := there.Traits(there.World()); len(due) > 0 {
		t.Errorf("the service's record has the alias, but the managers get %v", due)
	}
	delete(there.Endpoints, "6")

	here := shop(dbSpec)
	delete(here.Endpoints, "6")
	here.Endpoints["2"].Traits = there.Traits(there.World())["2"]
	if !here.World().Allows(toDB(2)) {
		t.Errorf("api does not match the task of shop_api, which has the traits %v", here.Endpoints["2"].Traits)
	}
}

func TestRemedyAllowsThePacket(t *testing.T) {
	for source, want := range map[int]string{2: `{from: ["api"], ports: [5432/tcp]}`, 4: `["10.0.0.4/32"]`, 9: `["10.0.0.9/32"]`} {
		w, p := shop(`{"select":"db","ingress":[]}`).World(), toDB(source)
		s := Bridged.Step(w, w.At(p.Dst), policy.Ingress, p)
		if !strings.Contains(s.GetReason(), "isolated by policy p0") || !strings.Contains(s.GetRemedy(), want) {
			t.Errorf("from %d: %v", source, s)
		}
		peers := s.GetRemedy()[strings.Index(s.GetRemedy(), "["):]
		peers, _, _ = strings.Cut(peers, ", ports")
		if w = shop(`{"select":"db","ingress":[{"from":` + peers + `}]}`).World(); !w.Allows(p) {
			t.Errorf("%s does not allow the packet", peers)
		}
	}
}

// A short ID is the shortest unique name of many containers, but the next container has another.
func TestRemedyNamesNoShortID(t *testing.T) {
	n, p := shop(`{"select":"db","ingress":[]}`), toDB(3)
	n.Endpoints["3"] = &statev1.Endpoint{
		Id: "3", Node: "there", Ips: []string{"10.0.0.3"}, Aliases: []string{"0123456789ab", "billing-reports"},
		Container: &statev1.Container{Name: "billing-reports"},
	}
	w := n.World()
	if remedy := Bridged.Step(w, w.At(p.Dst), policy.Ingress, p).GetRemedy(); !strings.Contains(remedy, `["billing-reports"]`) {
		t.Error(remedy)
	}
}
