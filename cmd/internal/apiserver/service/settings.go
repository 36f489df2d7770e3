package service

import (
	"context"
	"fmt"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
)

var _ overlaydv1connect.SettingsServiceHandler = (*Service)(nil)

func (s *Service) showSettings() *overlaydv1.Settings {
	return &overlaydv1.Settings{EncryptNetworks: s.cp.Tables().Settings().EncryptNetworks}
}

// GetSettings returns the settings of the cluster, and the risks that they leave on this host.
func (s *Service) GetSettings(ctx context.Context, _ *overlaydv1.GetSettingsRequest) (*overlaydv1.GetSettingsResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	return &overlaydv1.GetSettingsResponse{Settings: s.showSettings(), Warnings: s.settingsWarnings()}, nil
}

// UpdateSettings changes what is set in the request.
func (s *Service) UpdateSettings(ctx context.Context, req *overlaydv1.UpdateSettingsRequest) (*overlaydv1.UpdateSettingsResponse, error) {
	if req.EncryptNetworks == nil {
		return nil, api.Errorf(api.Invalid, "encrypt_networks", "it is not set, so nothing would change; set it")
	}
	if err := s.agreed(ctx); err != nil {
		return nil, err
	}
	t := s.cp.Tables()
	if *req.EncryptNetworks != t.Settings().EncryptNetworks { // a no-op must not raise the cluster version
		update := &statev1.UpdateSettings{EncryptNetworks: req.EncryptNetworks}
		if _, err := s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateSettings{UpdateSettings: update}}); err != nil {
			return nil, convert.APIError(err)
		}
	}
	res := &overlaydv1.UpdateSettingsResponse{Settings: s.showSettings()}
	if left := unencrypted(t.Networks()); res.Settings.EncryptNetworks && len(left) > 0 {
		res.Warnings = []string{fmt.Sprintf("%s %s unencrypted, because a network's encryption cannot change: "+
			"remove %s, and create %[3]s again",
			networkList(left), plural(len(left), "stays", "stay"), plural(len(left), "it", "them"))}
	}
	return res, nil
}
