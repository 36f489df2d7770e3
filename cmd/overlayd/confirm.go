package main

import (
	"context"
	"errors"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// enforcer is the confirm.Host of the daemon.
type enforcer struct {
	member *member
	tun    *late
}

func (e enforcer) Apply(ctx context.Context) ([]*overlaydv1.Finding, error) {
	m := e.member
	if err := m.agent.CatchUp(ctx); err != nil {
		return nil, err
	}
	if m.agent.Protections.Blind() {
		return nil, errors.New("no leader has confirmed the replica yet")
	}
	if m.routes != nil { // it follows the record of protections by itself, and may not have run yet
		m.routes.reconcile()
	}
	var ofVTEP []health.Problem
	if v := e.tun.now(); v != nil {
		v.StopPredecessor()
		ofVTEP = v.Problems()
	}
	problems := api.FindingsOf(slices.Concat(m.agent.Health.Problems(), ofVTEP))
	return slices.Concat(problems, m.agent.Protections.Findings(), m.routes.findings(), e.tun.uplinks.Findings()), nil
}

func (e enforcer) LabelsShared() bool { return e.member.agent.Policies.Shared() }
