package service

import (
	"context"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// RotateAuthority starts a rotation of the cluster's CA.
func (s *Service) RotateAuthority(
	ctx context.Context, req *overlaydv1.RotateAuthorityRequest,
) (*overlaydv1.RotateAuthorityResponse, error) {
	if err := s.cp.RotateAuthority(ctx, req.SkipUnreachable); err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.RotateAuthorityResponse{Authority: s.authority(ctx)}, nil
}

// authority returns the progress of a CA rotation. It queries other nodes only during a rotation.
func (s *Service) authority(ctx context.Context) *overlaydv1.Authority {
	a, err := s.cp.Authority(ctx)
	if err != nil {
		return nil // the node has just left the cluster
	}
	return &overlaydv1.Authority{Digest: a.Digest, Step: a.Step, Waiting: a.Waiting, SkipUnreachable: a.SkipUnreachable}
}
