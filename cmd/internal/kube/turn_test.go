package kube

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/supervise/handover"
)

func TestTurns(t *testing.T) {
	for name, c := range map[string]struct {
		daemon, agent           handover.Phase
		oldest, active, started bool
	}{
		"new pod":                  {daemon: handover.Waiting, agent: handover.Prepared},
		"new pod without a daemon": {daemon: handover.Absent, agent: handover.Prepared},
		"on trial":                 {daemon: handover.Trial, agent: handover.Prepared, active: true},
		"proved":                   {daemon: handover.Serving, agent: handover.Ready, active: true, started: true},
		"former pod":               {daemon: handover.Standby, agent: handover.Prepared, oldest: true, started: true},
		"only pod, no daemon":      {daemon: handover.Absent, agent: handover.Prepared, oldest: true, active: true},
		"beside 0.4.0":             {daemon: handover.Blocked, agent: handover.Ready, started: true},
		"beside 0.4.0, in trouble": {daemon: handover.Blocked, agent: handover.Prepared},
	} {
		active, err := isActive(c.daemon, c.oldest), started(c.daemon, c.agent)
		if active != c.active || (err == nil) != c.started {
			t.Errorf("%s: active %v, startup probe %v", name, active, err)
		}
	}
}

func TestUpgradeWaitsForEarlierNodes(t *testing.T) {
	nodes := []*corev1.Node{nodeOf("n1", "running", 0), nodeOf("n2", "off", time.Hour)}
	for member, waits := range map[*overlaydv1.Node]bool{
		{Id: "running", Status: api.NodeReady}:                 false,
		{Id: "running", Status: api.NodeDown}:                  true,
		{Id: "running", ManagerStatus: api.ManagerUnreachable}: true,
		{Id: "off", Status: api.NodeDown}:                      false,
		{Id: "no Node", Status: api.NodeDown}:                  false,
	} {
		err := mayEndFormer([]*overlaydv1.Node{member}, nodes)
		if (err != nil) != waits {
			t.Errorf("%v: %v", member, err)
		}
	}
}
