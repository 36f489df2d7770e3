//test:norace

package catalog

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
)

// A published port through the life of its only task.
func TestPorts(t *testing.T) {
	const none = Status(-1)
	var plain map[balance.Target]balance.Pool
	for i, step := range []struct {
		status   Status
		taken    bool
		backends int
	}{{none, false, 0}, {Unready, false, 0}, {Ready, true, 1}, {DaemonDown, true, 1}, {NodeDown, true, 0}, {Draining, true, 0}, {Unready, true, 0}, {none, false, 0}} {
		s := Service{Service: &statev1.Service{Swarm: "s", Ports: []*statev1.ServicePort{{Protocol: 6, Published: 8080}}}}
		if step.status != none {
			s.Replicas = []Replica{{&statev1.Endpoint{Ips: []string{"10.42.0.2"}}, step.status}}
		}
		plain = Ports(new(statev1.Network), []Service{s}, plain)
		if p, taken := plain[balance.Target{Protocol: 6, Port: 8080}]; taken != step.taken || len(p.Backends) != step.backends {
			t.Errorf("step %d: the ports are %v", i, plain)
		}
		if len(Ports(&statev1.Network{Encrypted: true}, []Service{s}, nil)) == 0 {
			t.Errorf("step %d: Docker's mesh serves a port of an encrypted network", i)
		}
	}
}

// IPv6 needs the option, and skips the tasks of a host without IPv6.
func TestPortsOverIPv6(t *testing.T) {
	n := &statev1.Network{Id: "0123456789abcdef", Ingress: true, Subnets: []string{"10.42.0.0/24"}}
	s := Service{Service: &statev1.Service{Swarm: "s", Ports: []*statev1.ServicePort{{Protocol: 6, Published: 8080}}}, Replicas: []Replica{
		{&statev1.Endpoint{Ips: []string{"10.42.0.2"}, Container: &statev1.Container{Ipv4Only: true}}, Ready},
		{&statev1.Endpoint{Ips: []string{"10.42.0.3"}}, DaemonDown},
	}}
	if all := Ports(n, []Service{s}, nil); len(all) != 1 {
		t.Errorf("without the option, the ports are %v", all)
	}
	s.Ipv6 = true
	all := Ports(n, []Service{s}, nil)
	// Nodes of different releases must derive the same address.
	want := netip.MustParseAddr("fd9f:9f51:11f7::a2a:3")
	if got := all[balance.Target{Protocol: 6, Port: 8080, IPv6: true}].Backends; !slices.Equal(got, []netip.Addr{want}) || convert.MeshAddress4(n, want).String() != "10.42.0.3" {
		t.Errorf("the backends are %v, want %v", got, want)
	}
	if got := all[balance.Target{Protocol: 6, Port: 8080}].Backends; len(got) != 1 || got[0].String() != "10.42.0.2" {
		t.Errorf("the IPv4 backends are %v", got)
	}
}
