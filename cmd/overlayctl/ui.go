package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/overlayctl/ui"
	"github.com/overlayd/overlayd/controlplane/api"
)

// uiPort is the first port after the control plane's ports.
const uiPort = 7791

func (a *app) uiCommand() *cobra.Command {
	port := uint16(uiPort)
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Show hosts, networks and containers on a live page in the browser",
		Long: `ui serves a live page with this host's view of the cluster: hosts, networks,
containers, the traffic, loss and drops on each path, and a timeline of events.
It runs until you interrupt it.

The page is read-only and listens on 127.0.0.1. Access requires the URL that ui
prints. From another machine, open a tunnel first:
  ssh -L 7791:127.0.0.1:7791 HOST`,
		Example:           "  overlayctl ui",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE:              func(cmd *cobra.Command, _ []string) error { return a.serveUI(cmd, port) },
	}
	cmd.Flags().Uint16Var(&port, "port", port, "`port` on 127.0.0.1; 0 picks a free port")
	return cmd
}

func (a *app) serveUI(cmd *cobra.Command, port uint16) error {
	client := api.NewClient(a.socket)
	defer client.Close()
	page := ui.New(client)
	if err := a.ask(cmd.Context(), func(ctx context.Context, _ *api.Client) error { return page.Check(ctx) }); err != nil {
		return err
	}
	ln, err := new(net.ListenConfig).Listen(cmd.Context(), "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("port %d is in use, perhaps by another `overlayctl ui`: choose another one with --port", port)
	}
	if err != nil {
		return fmt.Errorf("serve the page: %w", err)
	}
	const prompt = "Open this address in a browser; Ctrl-C ends it:\n\n  http://%s%s\n\n"
	if _, err := fmt.Fprintf(a.stdout, prompt, ln.Addr(), page.Path()); err != nil {
		_ = ln.Close()
		return err
	}
	return page.Serve(cmd.Context(), ln)
}
