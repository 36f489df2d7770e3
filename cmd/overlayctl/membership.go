package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// place holds the name and addresses that this node advertises to a cluster.
type place struct {
	advertise []string
	underlay  []string
	name      string
}

func (p *place) flags(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&p.advertise, "advertise", nil,
		"`address` or DNS name at which other hosts reach this one; give several in order of preference (default: the daemon chooses)")
	cmd.Flags().StringVar(&p.name, "name", "", "`name` of this node (default: the daemon's node name)")
	cmd.Flags().StringSliceVar(&p.underlay, "underlay", nil, "`interface` or prefix that traffic to other hosts must not leave, or any; "+
		"may be repeated (default: the interfaces of this node's addresses)")
	completeFlag(cmd, "underlay", completeNothing())
	completeFlag(cmd, "advertise", completeNothing())
	completeFlag(cmd, "name", completeNothing())
}

// supported returns an error if --underlay is given and the daemon would ignore it.
func (p *place) supported(ctx context.Context, c *api.Client) error {
	if len(p.underlay) == 0 {
		return nil
	}
	res, err := c.GetStatus(ctx, &overlaydv1.GetStatusRequest{})
	if err == nil && res.GetStatus().GetUnderlay().GetAllowed() == nil {
		return errors.New("the daemon runs an older release that ignores --underlay: upgrade overlayd to 0.4.0 or later, and restart it")
	}
	return err
}

func (p *place) init(c *api.Client, ctx context.Context, req *overlaydv1.InitRequest) (*overlaydv1.InitResponse, error) {
	if err := p.supported(ctx, c); err != nil {
		return nil, err
	}
	if req.GetEncryptNetworks() { // an older daemon would ignore it
		if _, err := c.GetSettings(ctx, &overlaydv1.GetSettingsRequest{}); lacksSettings(err) {
			return nil, errNoSettings
		}
	}
	return c.Init(ctx, req)
}

func (p *place) join(c *api.Client, ctx context.Context, req *overlaydv1.JoinRequest) (*overlaydv1.JoinResponse, error) {
	if err := p.supported(ctx, c); err != nil {
		return nil, err
	}
	return c.Join(ctx, req)
}

// note returns an extra output line for a name, or if none of the advertised addresses is local. The daemon then prepends a local one.
func (p *place) note(n *overlaydv1.Node) string {
	if i := slices.IndexFunc(p.advertise, isName); i >= 0 {
		return fmt.Sprintf("\nThis host is reached at %s, and follows the name %s.", strings.Join(n.GetAddresses(), ", "), p.advertise[i])
	}
	if len(p.advertise) == 0 || len(n.GetAddresses()) <= len(p.advertise) {
		return ""
	}
	return fmt.Sprintf("\nNote: no interface of this host has %s. "+
		"That is right behind NAT; otherwise run overlayctl node update --advertise %s.",
		alternatives(p.advertise), n.Addresses[0])
}

func isName(host string) bool {
	_, err := netip.ParseAddr(host)
	return err != nil
}

// natNote returns an extra output line if a new node is behind NAT.
func natNote(n *overlaydv1.Node) string {
	if !n.GetBehindNat() {
		return ""
	}
	return "\nThis host is behind NAT, and needs only outgoing connections."
}

// warning returns an extra output line if a new node has a problem.
func warning(n *overlaydv1.Node) string {
	if n.GetProblem() == "" {
		return ""
	}
	return "\nWarning: " + n.Problem + "."
}

func (a *app) initCommand() *cobra.Command {
	var (
		p       place
		port    uint32
		encrypt bool
	)
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster with this node as its first manager",
		Long: `init creates a cluster with this node as its first manager, and prints the join
commands for other hosts. These commands contain tokens. Anyone with a token can
join in its role until you rotate it.

All hosts in a cluster use the same UDP port for VXLAN, which they learn when
they join. init fails if this host can neither bind nor share that port.

With a DNS name for --advertise, the node follows that name, and the other nodes
look for it there. That and --encrypt-networks need cluster version 8, so hosts
with 0.6.0 or earlier cannot join.`,
		Example:           "  overlayctl init --advertise 192.0.2.1\n  overlayctl init --advertise manager.example.com --encrypt-networks",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := &overlaydv1.InitRequest{Advertise: p.advertise, Underlay: p.underlay, Name: p.name, VxlanPort: port}
			if encrypt {
				req.EncryptNetworks = &encrypt
			}
			return request(cmd, a, changeTimeout, p.init, req, func(res *overlaydv1.InitResponse) error {
				if got := res.GetNode().GetVxlanPort(); port != 0 && got != port {
					return fmt.Errorf("the daemon runs an older release that ignores --vxlan-port, and has created the cluster "+
						"on port %d: run `overlayctl leave --destroy-cluster`, upgrade overlayd to 0.3.0 or later, and run init again", got)
				}
				if err := a.warn(res.GetWarnings()); err != nil {
					return err
				}
				return a.answer(res, "%s is now the first manager of the cluster %s.%s\n\n%s",
					res.GetNode().GetName(), res.ClusterId, p.note(res.Node), strings.TrimSuffix(joinText(res.GetTokens()), "\n"))
			})
		},
	}
	cmd.Flags().Uint32Var(&port, "vxlan-port", 0, "VXLAN UDP `port` on all hosts (default: the daemon's underlay.port, or 4789)")
	cmd.Flags().BoolVar(&encrypt, encryptNetworksFlag, false, encryptNetworksHelp)
	completeFlag(cmd, "vxlan-port", completeNothing())
	p.flags(cmd)
	a.addOutput(cmd)
	return cmd
}

// joinText formats a join command for each token in t.
func joinText(t *overlaydv1.JoinTokens) string {
	var parts []string
	for _, x := range []struct{ role, token string }{{api.RoleWorker, t.GetWorker()}, {api.RoleManager, t.GetManager()}} {
		if x.token != "" {
			parts = append(parts, fmt.Sprintf("To add a %s, run this on its host:\n\n    overlayctl join --token %s %s\n",
				x.role, x.token, strings.Join(t.GetRemotes(), " ")))
		}
	}
	return strings.Join(parts, "\n")
}

func (a *app) joinCommand() *cobra.Command {
	var (
		p           place
		token, file string
		wait        waiting
	)
	cmd := &cobra.Command{
		Use:   "join (--token TOKEN | --token-file FILE) HOST:PORT...",
		Short: "Join a cluster",
		Long: `join adds this node to the cluster that issued the token. The token determines
the node's role. HOST:PORT is the address of a manager. List several if some may
be down; only one has to respond.

join tests whether the manager can connect to this host. If not, it marks a
worker as behind NAT, which then needs only outgoing connections. join also
probes the data path, and warns if no node answers. With --wait it fails
instead. A join that fails leaves no member behind.

A token on the command line is visible to all users of this host while the
command runs, and stays in the shell history. To avoid that, use --token-file
with a file, or with - for standard input.`,
		Example: "  overlayctl join --token-file token --advertise 192.0.2.2 192.0.2.1:7789",
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case token == "" && file == "":
				return errors.New("join needs --token or --token-file: `overlayctl token show worker --quiet` on a manager prints a token")
			case token != "" && file != "":
				return errors.New("join takes --token or --token-file, not both")
			case len(args) == 0:
				return errors.New("join needs the address of a manager, as in 192.0.2.1:7789")
			}
			return nil
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, args []string) error {
			token, err := a.tokenOf(token, file)
			if err != nil {
				return err
			}
			req := &overlaydv1.JoinRequest{Token: token, Remotes: args, Advertise: p.advertise, Underlay: p.underlay, Name: p.name}
			timeout := changeTimeout
			if wait.on {
				req.WaitMs = uint32(min(max(wait.limit.Milliseconds(), 1), math.MaxUint32))
				timeout += time.Duration(req.WaitMs) * time.Millisecond
			}
			return request(cmd, a, timeout, p.join, req, func(res *overlaydv1.JoinResponse) error {
				if wait.on && !res.GetPathConfirmed() {
					return errors.New("the daemon runs an older release that ignores --wait, and has joined without a probe: " +
						"check the paths with `overlayctl doctor`, or run `overlayctl leave`")
				}
				if err := a.warn(res.GetWarnings()); err != nil {
					return err
				}
				return a.answer(res, "%s is now a %s of the cluster %s. Its networks are in `overlayctl network ls`.%s",
					res.GetNode().GetName(), res.GetNode().GetRole(), res.ClusterId, p.note(res.Node)+natNote(res.Node)+warning(res.Node))
			})
		},
	}
	tokenFlags(cmd, &token, &file)
	wait.addFlags(cmd)
	cmd.Flags().Lookup("wait").Usage = "wait until a node answers a path probe; otherwise leave again, and exit with 1"
	p.flags(cmd)
	a.addOutput(cmd)
	return cmd
}

func (a *app) leaveCommand() *cobra.Command {
	req := &overlaydv1.LeaveRequest{}
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Leave the cluster",
		Long: `leave removes this node from its cluster. It fails if the node has endpoints or
is the last manager, or if the cluster would lose its quorum.

With --force, the node removes its endpoints and leaves even if no manager
agrees or responds. Run overlayctl node rm --force on a manager afterwards. The
last manager needs --destroy-cluster, because the cluster is lost when it
leaves. So does a manager that cannot reach enough others to keep a quorum
without it.`,
		Example:           "  overlayctl leave",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			req.Force = req.Force || req.DestroyCluster // older daemons only know Force
			return request(cmd, a, changeTimeout, (*api.Client).Leave, req, func(res *overlaydv1.LeaveResponse) error {
				return a.answer(res, "This node has left its cluster.")
			})
		},
	}
	cmd.Flags().BoolVar(&req.Force, "force", false, "remove this node's endpoints, and leave even if no manager agrees")
	cmd.Flags().BoolVar(&req.DestroyCluster, "destroy-cluster", false,
		"leave as the last manager, destroying the networks, the CA and the tokens")
	a.addOutput(cmd)
	return cmd
}

func (a *app) tokenCommand() *cobra.Command {
	group := &cobra.Command{Use: "token", Short: "Manage join tokens"}
	group.AddCommand(a.tokenShowCommand(), a.tokenRotateCommand())
	return group
}

func (a *app) tokenShowCommand() *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use:     "show [worker|manager]",
		Short:   "Print the join commands",
		Example: "  overlayctl token show worker --quiet > token",
		Args: func(_ *cobra.Command, args []string) error {
			if quiet && len(args) == 0 {
				return errors.New("token show --quiet needs a role: worker or manager")
			}
			return roleArgument("token show", args, true)
		},
		ValidArgsFunction: positions(completeRole()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &overlaydv1.GetTokensRequest{}
			if len(args) > 0 {
				req.Role = args[0]
			}
			return request(cmd, a, callTimeout, (*api.Client).GetTokens, req, orData(a, func(res *overlaydv1.GetTokensResponse) error {
				return a.printTokens(res.GetTokens(), quiet)
			}))
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the token")
	a.addOutput(cmd)
	return cmd
}

func (a *app) tokenRotateCommand() *cobra.Command {
	var quiet bool
	var wait waiting
	cmd := &cobra.Command{
		Use:     "rotate worker|manager",
		Short:   "Replace a join token; the old one stops working",
		Example: "  overlayctl token rotate worker",
		Args: func(_ *cobra.Command, args []string) error {
			return roleArgument("token rotate", args, false)
		},
		ValidArgsFunction: positions(completeRole()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &overlaydv1.RotateTokenRequest{Role: args[0]}
			show := orData(a, func(res *overlaydv1.RotateTokenResponse) error { return a.printTokens(res.GetTokens(), quiet) })
			return request(cmd, a, changeTimeout, (*api.Client).RotateToken, req, func(res *overlaydv1.RotateTokenResponse) error {
				return a.confirmed(cmd.Context(), wait, &overlaydv1.ConfirmRequest{Tokens: true}, func() error { return show(res) })
			})
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the new token")
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

func (a *app) printTokens(t *overlaydv1.JoinTokens, quiet bool) error {
	text := joinText(t)
	if quiet {
		text = t.GetWorker() + t.GetManager() + "\n" // only one is set
	}
	_, err := io.WriteString(a.stdout, text)
	return err
}

// roleArgument checks the arguments of a command that takes one role, or none if that is allowed.
func roleArgument(command string, args []string, none bool) error {
	switch {
	case len(args) == 0 && none:
		return nil
	case len(args) != 1:
		return fmt.Errorf("%s takes one role, worker or manager, not %s", command, plural(uint64(len(args)), "argument"))
	case args[0] != api.RoleWorker && args[0] != api.RoleManager:
		return fmt.Errorf("%s: %q is not a role: choose worker or manager", command, args[0])
	}
	return nil
}
