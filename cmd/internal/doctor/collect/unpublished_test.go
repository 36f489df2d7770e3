package collect

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

func TestMeantFor(t *testing.T) {
	type scene struct {
		*facts.Attempts
		web     *facts.ContainerState
		listens bool
	}
	bind := func(s *scene, at string) {
		s.web.Requested[0].At = netip.MustParseAddrPort(at)
		s.web.Published = s.web.Requested
	}
	stop := func(s *scene, code int) { s.web.Status, s.web.ExitCode, s.web.Published = "exited", code, nil }
	for name, c := range map[string]struct {
		change func(*scene)
		want   bool
	}{
		"the port is published":        {func(*scene) {}, false},
		"the engine has ignored it":    {func(s *scene) { s.web.Published = nil }, true},
		"a single try":                 {func(s *scene) { s.web.Published, s.Outcomes[facts.Refused] = nil, 1 }, false},
		"a program of the host has it": {func(s *scene) { s.web.Published, s.Outcomes[facts.Answered] = nil, 1 }, false},
		"another port":                 {func(s *scene) { bind(s, "0.0.0.0:81") }, false},
		"UDP to a UDP server":          {func(s *scene) { s.Protocol, s.listens = facts.UDP, true }, true},
		"QUIC to a TCP server":         {func(s *scene) { s.Protocol = facts.UDP }, false},
		"a stranger at a closed port":  {func(s *scene) { bind(s, "127.0.0.1:8080") }, false},
		"a neighbour there":            {func(s *scene) { bind(s, "127.0.0.1:8080"); s.Client = netip.MustParseAddr("192.0.2.9") }, true},
		"it has crashed":               {func(s *scene) { stop(s, 1) }, true},
		"the operator has stopped it":  {func(s *scene) { stop(s, 137) }, false},
		"it has run out of memory":     {func(s *scene) { stop(s, 137); s.web.OOMKilled = true }, true},
	} {
		ports := []facts.Published{{Protocol: facts.TCP, At: netip.MustParseAddrPort("0.0.0.0:8080"), To: 80}}
		s := &scene{
			web: &facts.ContainerState{Name: "web", Status: facts.Running, Requested: ports, Published: ports},
			Attempts: &facts.Attempts{
				Inbound: true, Protocol: facts.TCP, Client: netip.MustParseAddr("203.0.113.9"),
				Server: netip.MustParseAddrPort("192.0.2.1:8080"), Outcomes: map[facts.Outcome]int{facts.Refused: 5},
			},
		}
		c.change(s)
		host := &facts.Snapshot{Host: *withAddress("", "192.0.2.1/24"), Containers: facts.Containers{s.web}}
		got := meantFor(host, s.Attempts, func(*facts.ContainerState, facts.Protocol, uint16) bool { return s.listens })
		if (got != nil) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
