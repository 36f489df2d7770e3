package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/unreachable"
	"github.com/overlayd/overlayd/cmd/overlayd/names"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

func (a *app) uninstallCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "uninstall",
		Short: "Remove what a stopped overlayd has left on this host",
		Long: `uninstall removes what overlayd leaves on the host when it stops, so that containers
can go on: their interfaces, the way out of their networks, nftables rules, the
routes of encrypted subnets, and the configuration of container runtimes. Stop
overlayd first.

It keeps /var/lib/overlayd and /etc/overlayd. If the host is to leave its cluster,
run overlayctl leave before you stop overlayd.`,
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
			defer cancel()
			client := api.NewClient(a.socket)
			defer client.Close()
			if _, err := client.GetNode(ctx, &overlaydv1.GetNodeRequest{}); err == nil {
				return errors.New("overlayd is running on this host: stop it first, as by systemctl stop overlayd")
			}
			if err := errors.Join(vtep.Uninstall(), unreachable.Set(nil, nil), removeResolvConfs(), removeCNI(cniConfigs, cniPrograms)); err != nil {
				return fmt.Errorf("remove what overlayd has left on this host: %w", err)
			}
			return nil
		},
	}
}

// removeResolvConfs removes the files that overlayd has written for network namespaces.
func removeResolvConfs() error {
	entries, err := os.ReadDir(names.NetNSDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var all []string
	for _, e := range entries {
		all = append(all, e.Name())
	}
	names.NewFiles(names.NetNSDir, slog.Default(), all...).Set(nil, nil)
	return err
}

// removeCNI removes the files of all networks that cni install has set up, and the links to the plugin.
func removeCNI(configs string, folders []string) error {
	files, err := filepath.Glob(cniConfigFile(configs, "*"))
	errs := []error{err}
	for _, f := range files {
		errs = append(errs, os.Remove(f))
	}
	for _, dir := range folders {
		link := filepath.Join(dir, cniType)
		if to, err := os.Readlink(link); err == nil && filepath.Base(to) == cniProgram {
			errs = append(errs, os.Remove(link))
		}
	}
	return errors.Join(errs...)
}
