package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) endpointCommand() *cobra.Command {
	group := &cobra.Command{
		Use:     "endpoint",
		Aliases: []string{"endpoints"},
		Short:   "Manage endpoints, the interfaces of containers on cluster networks",
	}
	group.AddCommand(a.endpointAddCommand(), a.endpointUpdateCommand(), a.endpointListCommand(),
		a.endpointInspectCommand(), a.endpointRemoveCommand())
	return group
}

func (a *app) endpointAddCommand() *cobra.Command {
	req := &overlaydv1.AddEndpointRequest{}
	cmd := &cobra.Command{
		Use:   "add NETWORK --netns NAMESPACE [--name NAME]",
		Short: "Attach a container, or any network namespace of this host, to a network",
		Long: `add creates an interface in a network namespace on this host and attaches it to
a network. It configures the addresses, the MTU and, if the network has egress,
a default route. It also sets lo up. The interface is ready when the command
returns.

Other containers find the endpoint by its --name or an --alias. The name of the
namespace is not a DNS name.

The namespace is a name that ip netns lists, or an absolute path such as
/proc/4711/ns/net. If you give no addresses, overlayd chooses free ones.

If the namespace already has this endpoint, add only repairs it. A container
that is recreated under the same name keeps its addresses.

--publish forwards host ports to the endpoint, with the syntax of docker run -p:
8080:80, 127.0.0.1:53:53/udp, 8000-8010:8000-8010, or just 80 to use a free host
port.

overlayd drops packets whose source address does not belong to the container.
--allow-address permits a floating address, such as a keepalived (VRRP) virtual
IP; set it on every endpoint that may hold the address. --router lets a VPN
gateway or router forward for the networks behind it. --allow-mac permits a
macvlan or a virtual machine in the container; allow its IP address too.`,
		Example: "  overlayctl endpoint add blue --netns web --name web\n" +
			"  overlayctl endpoint add blue --netns dns --name dns --publish 192.0.2.1:53:53/udp",
		Args: func(cmd *cobra.Command, args []string) error {
			if err := exactly("the name or ID of a network")(cmd, args); err != nil {
				return err
			}
			if req.Netns == "" {
				return fmt.Errorf("endpoint add needs --netns: give the network namespace of the container")
			}
			return notEmpty(cmd)
		},
		ValidArgsFunction: positions(a.completeClusterNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Network = args[0]
			return request(cmd, a, changeTimeout, (*api.Client).AddEndpoint, req, func(res *overlaydv1.AddEndpointResponse) error {
				e := res.GetEndpoint()
				warnings := append(res.GetWarnings(), portWarnings(req.Publish, e)...)
				if err := cmp.Or(a.warn(warnings), checkLabelled(req.Labels, e)); err != nil {
					return err
				}
				return a.answer(res, "%s in %s is on %s: %s, MAC %s, MTU %d, endpoint %s.%s",
					e.GetInterface(), e.GetNetns(), e.GetNetwork(), strings.Join(e.GetIps(), ", "),
					e.GetMac(), e.GetMtu(), endpointName(e), chosenPorts(req.Publish, e)+a.label(namingHint(e), ""))
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&req.Netns, "netns", "", "network `namespace`: a name in /run/netns, or a path")
	f.StringVar(&req.Name, "name", "", "`name` of the endpoint, unique on its network (default: none)")
	f.StringSliceVar(&req.Aliases, "alias", nil, "additional DNS `name`; if endpoints share it, it resolves to all of them")
	f.StringSliceVar(&req.Ips, "ip", nil, "IP `address`, at most one per address family (default: a free address in each subnet)")
	f.StringVar(&req.Mac, "mac", "", "MAC `address` (default: generated)")
	f.StringVar(&req.Interface, "interface", "", "interface `name` in the namespace (default: the first unused of eth0, eth1, ...)")
	addPortsFlag(f, &req.Publish, "publish", publishHelp)
	f.StringSliceVar(&req.AllowAddresses, "allow-address", nil, allowHelp)
	f.StringSliceVar(&req.AllowMacs, "allow-mac", nil, allowMACHelp)
	f.StringSliceVar(&req.Labels, "label", nil, labelHelp)
	f.BoolVar(&req.Router, "router", false, routerHelp)
	completeFlag(cmd, "netns", a.completeNetNS())
	for _, name := range []string{"name", "alias", "ip", "mac", "interface", "publish", "allow-address", "allow-mac", "label"} {
		completeFlag(cmd, name, completeNothing())
	}
	a.addOutput(cmd)
	return cmd
}

// namingHint returns an extra output line for an endpoint that DNS does not know. The namespace's name cannot be the default: scripts
// use the same one on several hosts, and policies select by name.
func namingHint(e *overlaydv1.Endpoint) string {
	if e.GetName() != "" || len(e.GetAliases()) > 0 {
		return ""
	}
	return fmt.Sprintf("\nIt has no name, so other containers reach it only by its address. To name it, run\n"+
		"  overlayctl endpoint rm %s %s\nand add it again with --name NAME.", e.GetNetwork(), e.GetId())
}

// notEmpty rejects flags with an empty value, typically from an unset shell variable. Otherwise a port would silently
// stay unpublished.
func notEmpty(cmd *cobra.Command) error {
	for _, name := range []string{"publish", "unpublish", "allow-address", "disallow-address"} {
		if f := cmd.Flags().Lookup(name); f != nil && f.Changed && f.Value.String() == "[]" {
			return fmt.Errorf("--%s is empty: give it a value, or leave it out", name)
		}
	}
	return nil
}

const (
	allowHelp = "additional `address` or prefix that the endpoint may use, such as a floating IP; endpoints can share it"

	allowMACHelp = "additional MAC `address` that the endpoint may use, such as for a macvlan or a virtual machine"

	routerHelp = "allow any source address outside this network, so that the endpoint can route for others"
)

func (a *app) endpointUpdateCommand() *cobra.Command {
	req := &overlaydv1.UpdateEndpointRequest{}
	router := false
	var wait waiting
	cmd := &cobra.Command{
		Use:   "update NETWORK ENDPOINT",
		Short: "Change an endpoint's published ports and allowed addresses",
		Long: `update changes an endpoint while its container runs. Published ports belong to
the host of the endpoint, so run the command there to change them.`,
		Example: `  overlayctl endpoint update blue web --publish 8443:443 --unpublish 8080
  overlayctl endpoint update blue web --allow-address 10.42.0.100`,
		Args: func(cmd *cobra.Command, args []string) error {
			if err := exactly("the name or ID of a network", "the name or ID of an endpoint")(cmd, args); err != nil {
				return err
			}
			return notEmpty(cmd)
		},
		ValidArgsFunction: positions(a.completeClusterNetwork(), a.completeEndpoint()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Network, req.Endpoint = args[0], args[1]
			if cmd.Flags().Changed("router") {
				req.Router = &router
			}
			return request(cmd, a, changeTimeout, (*api.Client).UpdateEndpoint, req, func(res *overlaydv1.UpdateEndpointResponse) error {
				e := res.GetEndpoint()
				if err := cmp.Or(a.warn(portWarnings(req.Publish, e)), checkLabelled(req.Labels, e)); err != nil {
					return err
				}
				return a.confirmed(cmd.Context(), wait, concernedBy(req), func() error { return a.printEndpointUpdate(req, res) })
			})
		},
	}
	addPortsFlag(cmd.Flags(), &req.Publish, "publish", publishHelp)
	addPortsFlag(cmd.Flags(), &req.Unpublish, "unpublish", unpublishHelp)
	cmd.Flags().StringSliceVar(&req.AllowAddresses, "allow-address", nil, allowHelp)
	cmd.Flags().StringSliceVar(&req.DisallowAddresses, "disallow-address", nil, "`address` or prefix to remove from the allowed list")
	cmd.Flags().StringSliceVar(&req.AllowMacs, "allow-mac", nil, allowMACHelp)
	cmd.Flags().StringSliceVar(&req.DisallowMacs, "disallow-mac", nil, "MAC `address` to remove from the allowed list")
	cmd.Flags().StringSliceVar(&req.Labels, "label", nil, labelHelp)
	cmd.Flags().StringSliceVar(&req.RemoveLabels, "label-rm", nil, "`key` of a label to remove")
	cmd.Flags().BoolVar(&router, "router", false, routerHelp)
	freeText := []string{"publish", "unpublish", "allow-address", "disallow-address", "allow-mac", "disallow-mac", "label", "label-rm"}
	for _, name := range freeText {
		completeFlag(cmd, name, completeNothing())
	}
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

// concernedBy returns who must confirm a change of an endpoint. It returns nil if the change withdraws nothing.
func concernedBy(req *overlaydv1.UpdateEndpointRequest) *overlaydv1.ConfirmRequest {
	stopsRouting := req.Router != nil && !*req.Router
	switch {
	case len(req.Labels)+len(req.RemoveLabels) > 0:
		return &overlaydv1.ConfirmRequest{Labels: true}
	case len(req.DisallowAddresses)+len(req.DisallowMacs) > 0 || stopsRouting:
		return everyNode()
	case len(req.Unpublish) > 0:
		return &overlaydv1.ConfirmRequest{Local: true}
	}
	return nil
}

// printEndpointUpdate prints the result of `endpoint update`.
func (a *app) printEndpointUpdate(req *overlaydv1.UpdateEndpointRequest, res *overlaydv1.UpdateEndpointResponse) error {
	e, ports := res.GetEndpoint(), len(req.Publish)+len(req.Unpublish)
	switch {
	case ports == 0 && len(req.Labels)+len(req.RemoveLabels) > 0:
		return a.answer(res, "%s has the labels: %s.", endpointName(e), cmp.Or(strings.Join(e.GetLabels(), ", "), "none"))
	case ports == 0:
		return a.answer(res, "Besides its own addresses, %s may use: %s.", endpointName(e), cmp.Or(allowed(e), "none"))
	case len(e.GetPublished()) == 0:
		return a.answer(res, "%s has no published ports.", endpointName(e))
	}
	return a.answer(res, "%s is published on %s.", endpointName(e), strings.Join(e.GetPublished(), ", "))
}

// allowed lists the addresses that an endpoint may use besides its own; "" if there are none.
func allowed(e *overlaydv1.Endpoint) string {
	all := slices.Concat(e.GetAllowAddresses(), e.GetAllowMacs())
	if e.GetRouter() {
		all = append(all, "any outside (router)")
	}
	return strings.Join(all, ", ")
}

// endpointName is the name of an endpoint with its ID, or the ID alone.
func endpointName(e *overlaydv1.Endpoint) string {
	if e.GetName() == "" {
		return e.GetId()
	}
	return e.GetName() + " (" + e.GetId() + ")"
}

func (a *app) endpointListCommand() *cobra.Command {
	var node string
	var f *filter
	cmd := &cobra.Command{
		Use:               "ls [NETWORK]",
		Aliases:           []string{"list", "ps"},
		Short:             "List the endpoints of a network, or of all networks, on all hosts",
		Example:           "  overlayctl endpoint ls blue\n  overlayctl endpoint ls --node h2 -o json",
		Args:              atMost("the name or ID of a network"),
		ValidArgsFunction: positions(a.completeClusterNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			network := strings.Join(args, "") // "" = all
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error { return a.listEndpoints(ctx, c, network, node, f) })
		},
	}
	f = addFilter(cmd, new(overlaydv1.Endpoint))
	cmd.Flags().StringVar(&node, "node", "", "only endpoints on this `node`")
	completeFlag(cmd, "node", a.completeNode())
	a.addOutput(cmd, formatWide)
	a.addLines(cmd)
	a.addWatch(cmd)
	return cmd
}

func (a *app) listEndpoints(ctx context.Context, c *api.Client, network, node string, f *filter) error {
	if a.output == formatLines || a.output.data() {
		return a.listEndpointData(ctx, c, network, node, f)
	}
	t := a.newTable(left("ID").or(5), left("NETWORK"), left("NAME"), left("ADDRESS"), left("MAC").or(1),
		left("NODE"), left("STATUS"), left("INTERFACE").or(3), left("PUBLISHED").or(4), left("ALLOWED").or(2))
	nodes, err := c.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	if err != nil {
		return err
	}
	down := map[string]bool{}
	for _, n := range nodes.Nodes {
		down[n.Id] = n.Status == api.NodeDown
	}
	t.none = "No endpoints: overlayctl endpoint add NETWORK --netns NAMESPACE --name NAME attaches a container."
	for e, err := range c.Endpoints(ctx, network, node) {
		if err != nil {
			return err
		}
		if !f.keeps(e) {
			continue
		}
		t.add(endpointRow(e, down[e.NodeId])...)
		if len(t.rows) == pageRows {
			if err := t.flush(); err != nil {
				return err
			}
		}
	}
	return t.flush()
}

// listEndpointData prints the endpoints in a format for programs.
func (a *app) listEndpointData(ctx context.Context, c *api.Client, network, node string, f *filter) error {
	var rows []*overlaydv1.Endpoint
	for e, err := range c.Endpoints(ctx, network, node) {
		if err != nil {
			return err
		}
		if f.keeps(e) {
			rows = append(rows, e)
		}
	}
	if a.output == formatLines {
		return printLines(a, slices.DeleteFunc(rows, (*overlaydv1.Endpoint).GetHost)) // a gateway interface is removed with its network
	}
	return a.printMessage(&overlaydv1.ListEndpointsResponse{Endpoints: rows})
}

// endpointRow returns the cells of an endpoint. It may change the name and status in e.
func endpointRow(e *overlaydv1.Endpoint, nodeDown bool) []string {
	if e.Host {
		e.Name = "(host)" // not a valid endpoint name, so it cannot collide
	}
	if nodeDown {
		e.Status = "node-down"
	}
	return []string{
		e.Id, e.Network, cmp.Or(e.Name, e.Container), strings.Join(e.Ips, ","), e.Mac, e.Node,
		capital(e.Status), interfaceText(e), strings.Join(e.Published, ","), allowed(e),
	}
}

func (a *app) endpointInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "inspect NETWORK ENDPOINT",
		Short:             "Show the details of an endpoint",
		Example:           "  overlayctl endpoint inspect blue web",
		Args:              exactly("the name or ID of a network", "the name or ID of an endpoint"),
		ValidArgsFunction: positions(a.completeClusterNetwork(), a.completeEndpoint()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				for e, err := range c.Endpoints(ctx, args[0], "") {
					if err != nil {
						return err
					}
					if cmp.Or(e.Name, e.Container) != args[1] && e.Id != args[1] {
						continue
					}
					if a.output.data() {
						return a.printMessage(&overlaydv1.UpdateEndpointResponse{Endpoint: e}) // as {"endpoint": ...}
					}
					return a.printEndpoint(e)
				}
				return fmt.Errorf("%s has no endpoint %q: see overlayctl endpoint ls %s", args[0], args[1], args[0])
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}

func (a *app) printEndpoint(e *overlaydv1.Endpoint) error {
	p := &paragraph{}
	for _, x := range [][2]string{
		{"endpoint", cmp.Or(e.GetName(), e.GetContainer(), "(no name)")},
		{"id", e.GetId()},
		{"also called", strings.Join(e.GetAliases(), ", ")},
		{"network", e.GetNetwork()},
		{"address", strings.Join(e.GetIps(), ", ")},
		{"MAC", e.GetMac()},
		{"node", e.GetNode()},
		{"status", e.GetStatus()},
		{"interface", interfaceText(e)},
		{"MTU", size(e.GetMtu())},
		{"DNS server", e.GetResolver()},
		{"published", strings.Join(e.GetPublished(), ", ")},
		{"may also use", allowed(e)},
		{"replica of", strings.Join(e.GetServices(), ", ")},
	} {
		if x[1] != "" {
			p.add(x[0], "%s", x[1])
		}
	}
	return p.print(a.stdout, a.width)
}

// interfaceText formats an endpoint's interface and namespace. It returns "" for an endpoint on another host.
func interfaceText(e *overlaydv1.Endpoint) string {
	if e.Interface == "" || e.Netns == "" {
		return e.Interface
	}
	return e.Interface + " in " + e.Netns
}

func (a *app) endpointRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NETWORK ENDPOINT...",
		Aliases:           []string{"remove", "delete"},
		Short:             "Remove endpoints and their interfaces, and free their addresses",
		Example:           "  overlayctl endpoint rm blue web",
		Args:              atLeast("the name or ID of a network", "the name or ID of an endpoint"),
		ValidArgsFunction: positions(a.completeClusterNetwork(), a.completeEndpoint()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeEach(cmd.Context(), args[1:], func(ctx context.Context, c *api.Client, endpoint string) error {
				res, err := c.RemoveEndpoint(ctx, &overlaydv1.RemoveEndpointRequest{Network: args[0], Endpoint: endpoint})
				if err != nil {
					return err
				}
				if res.GetDeferred() {
					return a.answer(res, "%s is a host's gateway interface. It is removed after that host's last container on %s.",
						endpoint, args[0])
				}
				return a.answer(res, "Removed %s from %s.", endpoint, args[0])
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}
