package rules

import (
	"testing"

	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

func TestSNATRace(t *testing.T) {
	check(t,
		row{"no collision", withFirewall("masquerade"), "", ""},
		row{"earlier", func(s snap) {
			s.Host.Firewall, s.Tables.Tracking.Collided = recorded("masquerade"), 3
			s.SNAT = map[string]string{s.Host.PredictableSNAT()[0].String(): `-A POSTROUTING ! -d 10.244.0.0/16 -m comment --comment "a b" -j MASQUERADE`}
		}, "risk conntrack_collided", "iptables -t nat -I POSTROUTING 1 ! -d 10.244.0.0/16 -j MASQUERADE --random-fully"},
		row{"cured", func(s snap) { s.Tables.Tracking.Collided = 3 }, "", "does not rise"},
		row{"now", func(s snap) {
			s.Tables.Tracking.Collided, s.Tables.Lost = 3, map[string]uint64{hostfacts.ConntrackCollided: 2}
		}, "loss conntrack_collided", "2 of them recently"},
		row{"own chain", func(s snap) { s.Tables.Tracking.Predictable = []string{"ip nat POSTROUTING", "ip own out"} }, "notice masquerade", "ports: ip own out;"},
	)
}
