package main

import (
	"context"
	"errors"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	encryptNetworksFlag = "encrypt-networks"
	encryptNetworksHelp = "encrypt every new network of the cluster, also those that Docker creates"
)

var errNoSettings = errors.New("the daemon runs an older release that lacks --" + encryptNetworksFlag +
	": upgrade overlayd, and restart it")

// lacksSettings reports whether an error says that the daemon has no SettingsService.
func lacksSettings(err error) bool {
	return connect.CodeOf(err) == connect.CodeUnimplemented && !connect.IsWireError(err)
}

func (a *app) clusterUpdateCommand() *cobra.Command {
	var encrypt bool
	cmd := &cobra.Command{
		Use:   "update --encrypt-networks[=false]",
		Short: "Change the settings of the cluster",
		Long: `update changes the settings of the cluster. Run it on a manager.

With --encrypt-networks, every network that is created from then on is
encrypted. That includes the networks of Docker, and swarm-ingress. No network
can opt out. Existing networks do not change, and update names those that stay
unencrypted. The setting needs cluster version 8.`,
		Example: "  overlayctl cluster update --encrypt-networks",
		Args: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed(encryptNetworksFlag) {
				return errors.New("cluster update needs --encrypt-networks, or --encrypt-networks=false")
			}
			return exactly()(cmd, args)
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := a.setEncryptNetworks(ctx, c, encrypt)
				if err != nil {
					return err
				}
				return a.answer(res, "New networks are %s.", newNetworksText(res.GetSettings().GetEncryptNetworks()))
			})
		},
	}
	cmd.Flags().BoolVar(&encrypt, encryptNetworksFlag, false, encryptNetworksHelp)
	a.addOutput(cmd)
	return cmd
}

// setEncryptNetworks changes the setting, and prints the warnings.
func (a *app) setEncryptNetworks(ctx context.Context, c *api.Client, on bool) (*overlaydv1.UpdateSettingsResponse, error) {
	res, err := c.UpdateSettings(ctx, &overlaydv1.UpdateSettingsRequest{EncryptNetworks: &on})
	if lacksSettings(err) {
		return nil, errNoSettings
	}
	if err != nil {
		return nil, err
	}
	return res, a.warn(res.Warnings)
}

func newNetworksText(encrypted bool) string {
	if encrypted {
		return "always encrypted"
	}
	return "encrypted only on request"
}

// checkUnencrypted returns an error if the cluster would encrypt a network against the operator's explicit wish.
func checkUnencrypted(ctx context.Context, c *api.Client) error {
	res, err := c.GetSettings(ctx, &overlaydv1.GetSettingsRequest{})
	if lacksSettings(err) {
		return nil
	}
	if res.GetSettings().GetEncryptNetworks() {
		return errors.New("this cluster encrypts every new network: leave --encrypted=false out, " +
			"or run `overlayctl cluster update --encrypt-networks=false` on a manager first")
	}
	return err
}
