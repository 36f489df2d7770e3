package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) nodeCommand() *cobra.Command {
	group := &cobra.Command{Use: "node", Aliases: []string{"nodes"}, Short: "Manage the nodes of the cluster"}
	group.AddCommand(a.nodeListCommand(), a.nodeInspectCommand(), a.nodeRemoveCommand(), a.nodeChangeCommand(),
		a.nodeUpdateCommand("promote", "Make a worker a manager",
			`promote makes a worker a manager. The node starts voting once it has replicated
the Raft log; overlayctl cluster status shows when. Run three or five managers.
An even number tolerates no more failures than the odd number below it. A node
behind NAT cannot be promoted, because all nodes connect to a manager.`,
			"%s becomes a manager: overlayctl cluster status shows when it votes.", &overlaydv1.UpdateNodeRequest{Role: api.RoleManager}),
		a.nodeUpdateCommand("demote", "Make a manager a worker",
			`demote makes a manager a worker. It fails for the last manager, and if the cluster
would lose its quorum.`,
			"%s becomes a worker.", &overlaydv1.UpdateNodeRequest{Role: api.RoleWorker}),
		a.nodeUpdateCommand("drain", "Keep new endpoints off a node",
			`drain keeps new endpoints off a node. Existing ones stay.`,
			"%s accepts no new endpoints.", &overlaydv1.UpdateNodeRequest{Availability: api.AvailabilityDrain}),
		a.nodeUpdateCommand("activate", "Allow new endpoints on a drained node again",
			`activate allows new endpoints on a drained node again.`,
			"%s accepts new endpoints.", &overlaydv1.UpdateNodeRequest{Availability: api.AvailabilityActive}),
	)
	return group
}

func (a *app) nodeListCommand() *cobra.Command {
	var f *filter
	cmd := &cobra.Command{
		Use:               "ls",
		Aliases:           []string{"list"},
		Short:             "List the nodes of the cluster; * marks this one",
		Example:           "  overlayctl node ls",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := &overlaydv1.ListNodesRequest{}
			return request(cmd, a, callTimeout, (*api.Client).ListNodes, req, func(res *overlaydv1.ListNodesResponse) error {
				return a.printNodes(res, f)
			})
		},
	}
	f = addFilter(cmd, new(overlaydv1.Node))
	a.addOutput(cmd, formatWide)
	a.addLines(cmd)
	a.addWatch(cmd)
	return cmd
}

func (a *app) printNodes(res *overlaydv1.ListNodesResponse, f *filter) error {
	res.Nodes = filtered(f, res.Nodes)
	if a.output == formatLines {
		return printLines(a, res.Nodes)
	}
	if a.output.data() {
		return a.printMessage(res)
	}
	columns := []column{
		left("ID").or(4), left("NAME"), left("STATUS"), left("AVAILABILITY").or(2),
		left("MANAGER STATUS"), left("ADDRESS").or(3), right("ENDPOINTS").or(1),
	}
	onTerminal := a.width > 0 // scripts count the columns
	if onTerminal && slices.ContainsFunc(res.Nodes, func(n *overlaydv1.Node) bool { return natCell(n) != "" }) {
		columns = append(columns, left("NAT"))
	}
	t := a.newTable(columns...)
	for _, n := range res.Nodes {
		id := n.Id
		if n.Self {
			id += " *"
		}
		cells := []string{
			id, n.Name, capital(n.Status), capital(n.Availability), capital(n.ManagerStatus),
			strings.Join(n.Addresses, ","), count(n.Endpoints), natCell(n),
		}
		t.add(cells[:len(columns)]...)
		if n.Problem != "" {
			t.note(n.Problem)
		}
	}
	return t.flush()
}

// natCell says whether a node is behind NAT, or relays for others.
func natCell(n *overlaydv1.Node) string {
	switch {
	case n.BehindNat:
		return "Behind"
	case n.Relaying:
		return "Relay"
	}
	return ""
}

// capital capitalizes the first letter of s.
func capital(s string) string {
	if s == "" {
		return ""
	}
	return strings.ToUpper(s[:1]) + s[1:]
}

func (a *app) nodeInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "inspect [NODE]",
		Short:             "Show the details of a node (default: this node)",
		Example:           "  overlayctl node inspect h2",
		Args:              atMost("the name or ID of a node"),
		ValidArgsFunction: positions(a.completeNode()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				node, err := nodeArgument(ctx, c, args)
				if err != nil {
					return err
				}
				res, err := c.GetNode(ctx, &overlaydv1.GetNodeRequest{Node: node})
				if err != nil {
					return err
				}
				if a.output.data() {
					return a.printMessage(res)
				}
				return a.printNode(res.GetNode())
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}

// nodeArgument returns the node that args name, or else the ID of this one.
func nodeArgument(ctx context.Context, c *api.Client, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	res, err := c.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
	if err != nil {
		return "", err
	}
	id := res.GetStatus().GetNode().GetId()
	if id == "" {
		return "", errors.New("this node has no replica of the cluster's state, and needs a manager to get one: start a manager, " +
			"or make it reachable; to allow another interface meanwhile, set underlay.allow in overlayd.yaml and restart overlayd")
	}
	return id, nil
}

func (a *app) printNode(n *overlaydv1.Node) error {
	p := &paragraph{}
	name := n.GetName()
	if n.GetSelf() {
		name += " (this one)"
	}
	p.add("node", "%s", name)
	p.add("id", "%s", n.GetId())
	p.add("role", "%s", roleText(n))
	p.add("availability", "%s", n.GetAvailability())
	p.add("status", "%s", n.GetStatus())
	if n.GetProblem() != "" {
		p.add("", "%s", n.GetProblem())
	}
	for _, addr := range n.GetAddresses() {
		p.add("address", "%s", addr)
	}
	if name := n.GetDnsName(); name != "" {
		p.add("DNS name", "%s", name)
	}
	if n.GetBehindNat() {
		p.add("behind NAT", "yes; it needs only outgoing connections")
	}
	if text := relayText(n); text != "" {
		p.add("relay", "%s", text)
	}
	p.add("ports", "%d control, %d gossip, %d VXLAN", n.GetControlPort(), n.GetGossipPort(), n.GetVxlanPort())
	p.add("endpoints", "%s", count(n.GetEndpoints()))
	if n.GetJoined() != nil {
		p.add("joined", "%s", ago(a.now(), n.GetJoined().AsTime()))
	}
	return p.print(a.stdout, a.width)
}

// relayText formats whether a node relays, and its setting. It returns "" for a node that has nothing to do with relaying.
func relayText(n *overlaydv1.Node) string {
	switch {
	case n.GetRelaying() && n.GetRelay() == "":
		return "auto; it relays as a manager"
	case !n.GetRelaying() && n.GetRelay() == api.RelayOn:
		return "on, but other relays come first"
	}
	return n.GetRelay()
}

// roleText formats a node's role and manager status.
func roleText(n *overlaydv1.Node) string {
	if n.GetManagerStatus() == "" {
		return n.GetRole()
	}
	return n.GetRole() + " (" + n.GetManagerStatus() + ")"
}

// nodeUpdateCommand builds a command that applies one fixed change to a node. It prints sentence on success.
func (a *app) nodeUpdateCommand(verb, short, long, sentence string, change *overlaydv1.UpdateNodeRequest) *cobra.Command {
	cmd := &cobra.Command{
		Use:               verb + " NODE",
		Short:             short,
		Long:              long,
		Example:           "  overlayctl node " + verb + " h2",
		Args:              exactly("the name or ID of a node"),
		ValidArgsFunction: positions(a.completeNode()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.UpdateNode(ctx, &overlaydv1.UpdateNodeRequest{
					Node:         args[0],
					Role:         change.Role,
					Availability: change.Availability,
				})
				if err != nil {
					return err
				}
				if change.Role != "" {
					defer a.warnOfSwarm(ctx, c, verb, res.GetNode())
				}
				if err := a.answer(res, sentence, res.GetNode().GetName()); err != nil || change.Role != api.RoleWorker || a.output.data() {
					return err
				}
				return a.warnOfFewManagers(ctx, c)
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}

// warnOfFewManagers warns if the failure of a single manager would lose the quorum.
func (a *app) warnOfFewManagers(ctx context.Context, c *api.Client) error {
	res, err := c.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	if err != nil {
		return err
	}
	left := uint64(0)
	for _, n := range res.Nodes {
		if n.Role == api.RoleManager {
			left++
		}
	}
	if left > 2 {
		return nil
	}
	_, err = fmt.Fprintf(a.stdout, "The cluster now has %s: if one fails, nothing can be changed until it is back.\n",
		plural(left, "manager"))
	return err
}

func (a *app) nodeChangeCommand() *cobra.Command {
	var p place
	var r reach
	var wait waiting
	cmd := &cobra.Command{
		Use:   "update [NODE]",
		Short: "Change a node's name, addresses, underlay or relaying (default: this node)",
		Long: `update changes a node's name or advertised addresses. Containers keep their
interfaces. Change the name on a manager. Change the addresses on the node
itself, after configuring them on the host. With --advertise auto, overlayd uses
the source addresses of the host's routes and tracks changes. With a DNS name,
it follows the addresses of that name.

--underlay replaces the interfaces and prefixes that this node's traffic must not
leave. It needs no manager. With --underlay auto, overlayd records the interfaces
of the node's addresses again, as init and join do.

--behind-nat marks a worker that accepts no connections, as join does by itself.
--advertise with the address that the managers see clears the mark.

--relay says whether the node forwards traffic between nodes that cannot reach
each other. With auto, a manager does so if a node is behind NAT. Set it on a
manager.`,
		Example: "  overlayctl node update --advertise 192.0.2.12\n  overlayctl node update --underlay wg0\n" +
			"  overlayctl node update h2 --relay on",
		Args: func(cmd *cobra.Command, args []string) error {
			changesPlace := p.name != "" || len(p.advertise)+len(p.underlay) > 0
			changesReach := r.mark(cmd) != nil || r.relay != ""
			if !changesPlace && !changesReach {
				return errors.New("node update needs --name, --advertise or --underlay, or else --behind-nat or --relay")
			}
			return atMost("the name or ID of a node")(cmd, args)
		},
		ValidArgsFunction: positions(a.completeNode()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				node, err := nodeArgument(ctx, c, args)
				if err != nil {
					return err
				}
				if err := p.supported(ctx, c); err != nil {
					return err
				}
				req := &overlaydv1.UpdateNodeRequest{
					Node:      node,
					Name:      p.name,
					Advertise: p.advertise,
					Underlay:  p.underlay,
					BehindNat: r.mark(cmd),
					Relay:     r.relay,
				}
				res, err := c.UpdateNode(ctx, req)
				if err != nil {
					return err
				}
				n := res.GetNode()
				if err := checkReach(req, n); err != nil {
					return err
				}
				if len(p.underlay) == 0 {
					return a.confirmed(cmd.Context(), wait, nil, func() error {
						return a.answer(res, "%s", reachText(n, r.relay != ""))
					})
				}
				status, err := c.GetStatus(ctx, &overlaydv1.GetStatusRequest{})
				if err != nil {
					return err
				}
				allowed := allowedText(status.GetStatus().GetUnderlay().GetAllowed())
				return a.confirmed(cmd.Context(), wait, &overlaydv1.ConfirmRequest{Local: true}, func() error {
					return a.answer(res, "The allowed underlay of %s is %s.", n.GetName(), allowed)
				})
			})
		},
	}
	cmd.Flags().StringSliceVar(&p.advertise, "advertise", nil,
		"`address` or DNS name at which other hosts reach it, or auto; give several in order of preference")
	cmd.Flags().StringVar(&p.name, "name", "", "new `name`")
	cmd.Flags().StringSliceVar(&p.underlay, "underlay", nil,
		"`interface` or prefix that its traffic must not leave, or any, or auto; may be repeated")
	completeFlag(cmd, "underlay", completeNothing())
	completeFlag(cmd, "advertise", completeNothing())
	completeFlag(cmd, "name", completeNothing())
	r.flags(cmd)
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

// reach holds the flags that say how a node is reached, and whether it helps others.
type reach struct {
	behindNAT bool
	relay     string
}

func (r *reach) flags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&r.behindNAT, "behind-nat", false, "the worker accepts no connections; --behind-nat=false clears the mark")
	cmd.Flags().StringVar(&r.relay, "relay", "", "`mode` in which it forwards traffic between other nodes: on, off or auto")
	modes := []string{api.RelayOn, api.RelayOff, api.RelayAuto}
	completeFlag(cmd, "relay", cobra.FixedCompletions(modes, cobra.ShellCompDirectiveNoFileComp))
}

// mark returns the value of --behind-nat, or nil if it is not given.
func (r *reach) mark(cmd *cobra.Command) *bool {
	if !cmd.Flags().Changed("behind-nat") {
		return nil
	}
	return &r.behindNAT
}

// checkReach returns an error if the daemon has ignored --behind-nat or --relay. n is the updated node.
func checkReach(req *overlaydv1.UpdateNodeRequest, n *overlaydv1.Node) error {
	lacksMark := req.GetBehindNat() && !n.GetBehindNat()
	lacksRelay := req.Relay != "" && req.Relay != cmp.Or(n.GetRelay(), api.RelayAuto)
	if lacksMark || lacksRelay {
		return errors.New("the daemon runs an older release that ignores --behind-nat and --relay: " +
			"upgrade overlayd to 0.6.0 or later, and restart it")
	}
	return nil
}

// reachText says how a node is reached and, if withRelay is set, whether it relays.
func reachText(n *overlaydv1.Node, withRelay bool) string {
	addresses := strings.Join(n.GetAddresses(), ", ")
	text := fmt.Sprintf("%s is reached at %s.", n.GetName(), addresses)
	if n.GetBehindNat() {
		text = fmt.Sprintf("%s is behind NAT at %s, and needs only outgoing connections.", n.GetName(), addresses)
	}
	switch {
	case !withRelay:
		return text
	case n.GetRelaying():
		return text + " It relays for other nodes."
	}
	return text + " It does not relay at present."
}

func (a *app) nodeRemoveCommand() *cobra.Command {
	var force bool
	var wait waiting
	cmd := &cobra.Command{
		Use:     "rm NODE...",
		Aliases: []string{"remove", "delete"},
		Short:   "Remove a node that cannot leave by itself",
		Long: `rm removes a lost node from the cluster, with its endpoints. Its certificate stops
working. On a node that is up, run overlayctl leave instead.

rm fails if the node is up, has endpoints or is a manager, unless you give
--force. It always fails if the cluster would lose its quorum.`,
		Example:           "  overlayctl node rm h3",
		Args:              atLeast("the name or ID of a node"),
		ValidArgsFunction: positions(a.completeNode()),
		RunE: func(cmd *cobra.Command, args []string) error {
			var removed []string
			failed := a.changeEach(cmd.Context(), args, func(ctx context.Context, c *api.Client, node string) error {
				_, err := c.RemoveNode(ctx, &overlaydv1.RemoveNodeRequest{Node: node, Force: force})
				if err == nil {
					removed = append(removed, node)
				}
				return err
			})
			if len(removed) == 0 {
				return failed
			}
			// Ask only now, because the lost nodes of this command cannot confirm each other's removal.
			return errors.Join(failed, a.confirmed(cmd.Context(), wait, everyNode(), func() error { return a.printRemoved(removed) }))
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if it is up, has endpoints or is a manager")
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

func (a *app) printRemoved(nodes []string) error {
	for _, node := range nodes {
		if err := a.answer(new(overlaydv1.RemoveNodeResponse), "Removed %s from the cluster.", node); err != nil {
			return err
		}
	}
	return nil
}
