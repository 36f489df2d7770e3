package catalog

import (
	"testing"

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
		plain = Ports([]Service{s}, false, plain)
		if p, taken := plain[balance.Target{Protocol: 6, Port: 8080}]; taken != step.taken || len(p.Backends) != step.backends {
			t.Errorf("step %d: the ports are %v", i, plain)
		}
		if len(Ports([]Service{s}, true, nil)) == 0 {
			t.Errorf("step %d: Docker's mesh serves a port of an encrypted network", i)
		}
	}
}
