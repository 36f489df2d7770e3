package api

import (
	"context"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Authorities is implemented by a Cluster that supports CA rotation.
type Authorities interface {
	RotateAuthority(context.Context, *overlaydv1.RotateAuthorityRequest) (*overlaydv1.RotateAuthorityResponse, error)
}

// authorityService implements overlayd.v1.AuthorityService.
type authorityService struct {
	clusterService
	authorities Authorities
}

func (s authorityService) RotateAuthority(
	ctx context.Context, req *overlaydv1.RotateAuthorityRequest,
) (*overlaydv1.RotateAuthorityResponse, error) {
	return call(ctx, s.clusterService, "RotateAuthority", req, unchecked, s.authorities.RotateAuthority)
}
