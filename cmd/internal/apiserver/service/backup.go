package service

import (
	"bytes"
	"context"
	"io"

	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/apiserver/wider"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Backup writes the whole state.
func (s *Service) Backup(ctx context.Context, w io.Writer) error {
	return convert.APIError(s.cp.Backup(ctx, w))
}

// Restore replaces the cluster state with a backup. Outside a cluster, it recreates the backup's cluster.
func (s *Service) Restore(ctx context.Context, r io.Reader) (*overlaydv1.RestoreResponse, error) {
	var o controlplane.Options
	if self, _ := s.cp.Self(); self == "" {
		var backup bytes.Buffer
		nodes, err := controlplane.BackupAddresses(io.TeeReader(r, &backup))
		if err != nil {
			return nil, convert.APIError(err)
		}
		r = &backup
		chosen, p, err := s.options(ctx, "", uplink.Request{Nodes: nodes})
		if err != nil {
			return nil, err
		}
		defer p.end(true)
		o = chosen
	}
	plan, err := s.planRestore(ctx, r)
	if err != nil {
		return nil, err
	}
	index, err := s.cp.RestoreAsPlanned(ctx, plan, o)
	if index != 0 && s.Restored != nil { // also if a later step has failed
		s.Restored(ctx, plan.Effects)
	}
	if err != nil {
		return nil, convert.APIError(err)
	}
	_, id := s.cp.Self()
	return &overlaydv1.RestoreResponse{ClusterId: id, Index: index, Effects: plan.Effects}, nil
}

// PreviewRestore returns what Restore would do to the protections.
func (s *Service) PreviewRestore(ctx context.Context, r io.Reader) (*overlaydv1.RestoreEffects, error) {
	plan, err := s.planRestore(ctx, r)
	if err != nil {
		return nil, err
	}
	return plan.Effects, nil
}

// planRestore returns a plan with all of its effects.
func (s *Service) planRestore(ctx context.Context, r io.Reader) (*controlplane.RestorePlan, error) {
	plan, err := s.cp.PlanRestore(ctx, r)
	if err != nil {
		return nil, convert.APIError(err)
	}
	if plan.Before != nil {
		plan.Effects.Compared = true
		plan.Effects.Wider = append(wider.Between(plan.Before, plan.After), plan.Effects.Wider...)
	}
	return plan, nil
}
