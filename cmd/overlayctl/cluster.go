package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
)

func (a *app) clusterCommand() *cobra.Command {
	group := &cobra.Command{Use: "cluster", Short: "Show, change, upgrade and repair the cluster"}
	group.AddCommand(a.clusterStatusCommand(), a.clusterInspectCommand(), a.clusterUpdateCommand(), a.clusterFinishCommand())
	group.AddCommand(a.clusterLocateCommand(), a.clusterRecoverCommand(), a.clusterCACommand())
	return group
}

func (a *app) clusterStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "status",
		Short:             "Show the health of the cluster, as seen by this node",
		Example:           "  overlayctl cluster status",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return request(cmd, a, callTimeout, (*api.Client).GetClusterStatus, &overlaydv1.GetClusterStatusRequest{},
				orData(a, a.printClusterStatus))
		},
	}
	a.addOutput(cmd)
	a.addWatch(cmd)
	return cmd
}

func (a *app) printClusterStatus(res *overlaydv1.GetClusterStatusResponse) error {
	st := res.GetStatus()
	p := &paragraph{}
	p.add("cluster", "%s", st.GetClusterId())
	p.add("node", "%s, %s, %s", st.GetNode().GetName(), roleText(st.GetNode()), st.GetNode().GetAvailability())
	if port := st.GetNode().GetVxlanPort(); port != 0 && port != uint32(header.VXLANPort) && a.terminal {
		p.add("VXLAN", "UDP port %d", port)
	}
	p.add("quorum", "%s", quorumText(st))
	if st.GetTerm() > 0 && a.terminal { // piped output must not gain lines, because scripts parse it
		p.add("term", "%d", st.GetTerm())
	}
	for _, m := range st.GetManagers() {
		state := cmp.Or(m.Status, "state unknown")
		if !m.Voter {
			state += ", does not vote yet"
		}
		p.add("manager", "%s, %s, %s", m.Name, m.Address, state)
	}
	p.add(a.label("objects", "holds"), "%s, %s, %s",
		plural(st.GetNodes(), "node"), plural(st.GetNetworks(), "network"), plural(st.GetEndpoints(), "endpoint"))
	behind := ""
	if st.GetReplicaIndex() < st.GetRaftIndex() {
		behind = fmt.Sprintf(", %s behind", count(st.GetRaftIndex()-st.GetReplicaIndex()))
	}
	p.add("index", "%s committed, %s applied here%s", count(st.GetRaftIndex()), count(st.GetReplicaIndex()), behind)
	if r := st.GetRules(); r != nil { // older daemons do not report the cluster version
		p.add(a.label("cluster version", "rules"), "%s", a.versionText(r))
		if a.terminal {
			p.add("rollback", "%s", rollbackText(r))
		}
	}
	if st.GetEncryptNetworks() {
		p.add("new networks", "%s", newNetworksText(true))
	}
	if ca := st.GetAuthority(); ca != nil {
		p.add("CA", "%s", authorityText(ca))
	}
	for _, problem := range st.GetProblems() {
		p.add(a.label("problems", "trouble"), "%s", problem)
	}
	if len(st.GetProblems()) == 0 {
		p.add(a.label("problems", "trouble"), "%s", a.label("none known", "nothing known"))
	}
	return p.print(a.stdout, a.width)
}

// quorumText describes whether the cluster has a quorum.
func quorumText(st *overlaydv1.ClusterStatus) string {
	switch {
	case st.GetQuorum() && st.GetLeader() != "":
		return "yes, led by " + st.GetLeader()
	case st.GetQuorum():
		return "yes"
	default:
		return "no: changes fail, but forwarding continues"
	}
}

// versionText formats the cluster version and the nodes that block an upgrade.
func (a *app) versionText(r *overlaydv1.Rules) string {
	text := fmt.Sprint(a.label("", "version "), r.GetVersion())
	if r.GetVersion() >= r.GetNewest() {
		return text
	}
	var old, silent []string
	for _, n := range r.GetMissing() {
		if n.GetNewest() == 0 {
			silent = append(silent, n.GetNode())
		} else {
			old = append(old, n.GetNode())
		}
	}
	text += fmt.Sprintf("; version %d ", r.GetNewest())
	if len(old)+len(silent) == 0 {
		return text + a.label("is supported by all nodes: `overlayctl cluster finish-upgrade` enables it",
			"is known to all nodes: `overlayctl cluster finish-upgrade` takes it up")
	}
	var why []string
	if len(old) > 0 {
		why = append(why, "the older release on "+strings.Join(old, ", "))
	}
	if len(silent) > 0 {
		why = append(why, strings.Join(silent, ", ")+", which cannot be asked")
	}
	return text + "waits for " + strings.Join(why, ", and for ")
}

func (a *app) clusterFinishCommand() *cobra.Command {
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "finish-upgrade",
		Short: "Finish an upgrade, after all nodes have the new release",
		Long: `finish-upgrade raises the cluster version to the newest that all nodes support.
overlayctl cluster status shows the current version.

During an upgrade the cluster keeps the version of the older release, so any
node can be rolled back. Rollback is no longer possible after this command, or
after the first use of a feature that needs the newer version.

The command fails if any node is unreachable or does not support the newer
version, and lists those nodes.`,
		Example:           "  overlayctl cluster finish-upgrade --dry-run\n  overlayctl cluster finish-upgrade",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dryRun {
				return request(cmd, a, callTimeout, (*api.Client).GetClusterStatus, &overlaydv1.GetClusterStatusRequest{}, a.previewFinish)
			}
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.FinishUpgrade(ctx, &overlaydv1.FinishUpgradeRequest{})
				if connect.CodeOf(err) == connect.CodeUnimplemented {
					return errors.New("the daemon of this host runs an older release: upgrade it first, to 0.2.0 or later")
				}
				if err != nil {
					return err
				}
				return a.answer(res, "The cluster is at version %d.", res.GetVersion())
			})
		},
	}
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only show the new version, and the releases that it excludes")
	a.addOutput(cmd)
	return cmd
}

func (a *app) clusterRecoverCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "recover --data-dir DIR",
		Short: "Make this node the only manager after a permanent loss of quorum",
		Long: `recover makes this node the only manager of its cluster. Use it when a majority
of the managers is permanently lost. The CA, networks, VNIs, addresses and
tokens are preserved.

Stop the daemon, run this command on one manager only, and start the daemon
again. Then remove the lost managers with overlayctl node rm --force, and add
new ones.

Do not run it while other managers are alive: they would become a second
cluster with the same name. overlayctl cluster status reports that when the two
meet, with the way back.`,
		Example: "  overlayctl cluster recover --data-dir /var/lib/overlayd",
		Args: func(cmd *cobra.Command, args []string) error {
			if dir == "" {
				return errors.New("cluster recover needs --data-dir, with the data directory of the daemon")
			}
			return exactly()(cmd, args)
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(*cobra.Command, []string) error {
			node, err := a.recoverNode(dir)
			if err != nil {
				return err
			}
			if a.output.data() {
				return a.printValue(struct {
					Node string `json:"node"`
				}{node})
			}
			_, err = fmt.Fprintf(a.stdout,
				"Node %s is now the only manager of its cluster. Start the daemon, then remove the lost managers.\n", node)
			return err
		},
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data `directory` of the daemon")
	// This fails only if the flag does not exist.
	_ = cmd.MarkFlagDirname("data-dir")
	a.addOutput(cmd)
	return cmd
}
