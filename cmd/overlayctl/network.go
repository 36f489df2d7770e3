package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) networkCommand() *cobra.Command {
	group := &cobra.Command{Use: "network", Aliases: []string{"networks", "net"}, Short: "Manage networks of the cluster and of this node"}
	group.AddCommand(a.networkCreateCommand(), a.networkUpdateCommand(), a.networkListCommand(),
		a.networkInspectCommand(), a.networkRemoveCommand())
	return group
}

func (a *app) networkCreateCommand() *cobra.Command {
	req := &overlaydv1.CreateNetworkRequest{}
	var wait waiting
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a network in the cluster",
		Long: `create creates a network that is available on every host in the cluster.

Each host derives the MTU from its underlay and tracks changes, unless you set
--mtu. The value is the MTU of a container's interface, in bytes.

By default the network has egress: each host with containers on it takes one
address in the subnet and acts as their gateway. With --internal, containers can
reach only each other.

With --encrypted, hosts encrypt and authenticate the traffic between them, and
drop unencrypted packets. This cannot be changed later. It lowers throughput and
adds 32 bytes per packet. After overlayctl cluster update --encrypt-networks,
every new network is encrypted, and --encrypted=false is refused.`,
		Example: `  overlayctl network create blue --subnet 10.42.0.0/24
  overlayctl network create vault --encrypted
  overlayctl network create backend --internal`,
		Args:              exactly("the name of the network"),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			create := func(
				c *api.Client, ctx context.Context, req *overlaydv1.CreateNetworkRequest,
			) (*overlaydv1.CreateNetworkResponse, error) {
				if cmd.Flags().Changed("encrypted") && !req.Encrypted {
					if err := checkUnencrypted(ctx, c); err != nil {
						return nil, err
					}
				}
				return c.CreateNetwork(ctx, req)
			}
			return request(cmd, a, changeTimeout, create, req, func(res *overlaydv1.CreateNetworkResponse) error {
				n := res.GetNetwork()
				if err := a.warn(res.GetWarnings()); err != nil {
					return err
				}
				// Every host keeps the packets for an encrypted subnet off its default route.
				return a.confirmed(cmd.Context(), wait, everyNodeIf(n.GetEncrypted()), func() error {
					return a.answer(res, "Created network %s: VNI %d, %s, ID %s.",
						n.GetName(), n.GetVni(), strings.Join(n.GetSubnets(), ", "), n.GetId())
				})
			})
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&req.Subnets, "subnet", nil,
		"subnet `prefix`, at most one per address family (default: a free IPv4 /24 that this host does not use)")
	f.StringSliceVar(&req.Gateways, "gateway", nil,
		"default gateway `address`, within a subnet (default: each host's own address; none with --internal)")
	f.Uint32Var(&req.Vni, "vni", 0, "VXLAN network identifier, 1 to 16777215 (default: a free VNI)")
	f.Uint32Var(&req.Mtu, "mtu", 0, "largest IP packet in `bytes` (default: derived from the underlay)")
	f.Uint32Var(&req.Mss, "mss", 0, "upper limit for the TCP MSS in `bytes` (default: what each path allows)")
	f.BoolVar(&req.Internal, "internal", false, internalHelp)
	f.BoolVar(&req.Metadata, "metadata", false, metadataHelp)
	f.Uint32Var(&req.FloodRate, "flood-rate", 0, floodRateHelp)
	f.BoolVar(&req.Encrypted, "encrypted", false, "encrypt and authenticate the traffic between hosts")
	f.BoolVar(&req.ServiceAddresses, "service-addresses", false, servicesHelp)
	f.BoolVar(&req.Ingress, "ingress", false, "use this network for the published ports of Swarm services, in place of swarm-ingress")
	for _, name := range []string{"subnet", "gateway", "vni", "mtu", "mss", "flood-rate"} {
		completeFlag(cmd, name, completeNothing())
	}
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

const (
	internalHelp = "let containers reach only each other"
	servicesHelp = "give each service and alias a virtual IP address, balanced over its containers"
	metadataHelp = "allow access to the cloud metadata service, which treats containers as their host"

	floodRateHelp = "rate limit for broadcast and multicast, in `frames` per second per host (default: the host's cluster.flood_rate, 1000)"
)

func (a *app) networkUpdateCommand() *cobra.Command {
	var internal, metadata, services bool
	var floodRate uint32
	var wait waiting
	cmd := &cobra.Command{
		Use:   "update NETWORK",
		Short: "Change the egress, service addresses or multicast rate of a network",
		Long: `update changes a network while its containers run. Enabling or disabling egress
adds or removes their default route. Connections within the network are not
interrupted.`,
		Example: `  overlayctl network update blue --internal=false
  overlayctl network update blue --flood-rate 5000`,
		Args:              exactly("the name or ID of a network"),
		ValidArgsFunction: positions(a.completeClusterNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &overlaydv1.UpdateNetworkRequest{Network: args[0]}
			if cmd.Flags().Changed("internal") {
				req.Internal = &internal
			}
			if cmd.Flags().Changed("metadata") {
				req.Metadata = &metadata
			}
			if cmd.Flags().Changed("service-addresses") {
				req.ServiceAddresses = &services
			}
			if cmd.Flags().Changed("flood-rate") {
				req.FloodRate = &floodRate
			}
			return request(cmd, a, changeTimeout, (*api.Client).UpdateNetwork, req, func(res *overlaydv1.UpdateNetworkResponse) error {
				closesMetadata := req.Metadata != nil && !metadata
				return a.confirmed(cmd.Context(), wait, everyNodeIf(internal || closesMetadata), func() error {
					return a.printUpdated(req, res)
				})
			})
		},
	}
	cmd.Flags().BoolVar(&internal, "internal", false, internalHelp)
	cmd.Flags().BoolVar(&metadata, "metadata", false, metadataHelp)
	cmd.Flags().BoolVar(&services, "service-addresses", false, servicesHelp)
	cmd.Flags().Uint32Var(&floodRate, "flood-rate", 0, floodRateHelp+"; 0 = the default")
	completeFlag(cmd, "flood-rate", completeNothing())
	wait.addFlags(cmd)
	a.addOutput(cmd)
	return cmd
}

// printUpdated prints the result of `network update`.
func (a *app) printUpdated(req *overlaydv1.UpdateNetworkRequest, res *overlaydv1.UpdateNetworkResponse) error {
	n := res.GetNetwork()
	switch {
	case req.ServiceAddresses != nil:
		return a.answer(res, "Service addresses on %s: %s.", n.GetName(), yesNo(n.GetServiceAddresses()))
	case req.Internal == nil && req.Metadata == nil:
		return a.answer(res, "Broadcast and multicast of %s: %s.", n.GetName(), flooding(n))
	case !n.GetWayOut() && len(a.confirmation.GetUnconfirmed()) > 0:
		return a.answer(res, "Egress of %s: none, on the nodes that have confirmed it.", n.GetName())
	}
	return a.answer(res, "Egress of %s: %s.", n.GetName(), egressText(n))
}

// egressText describes a network's egress.
func egressText(n *overlaydv1.ClusterNetwork) string {
	switch {
	case !n.GetWayOut():
		return "none, containers reach each other only"
	case n.GetMetadata():
		return "by each host, with the metadata service of a cloud"
	}
	return "by each host"
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// flooding describes a network's rate limit for broadcast and multicast.
func flooding(n *overlaydv1.ClusterNetwork) string {
	if n.GetFloodRate() == 0 {
		return "limited by each host's cluster.flood_rate"
	}
	return fmt.Sprintf("%d frames a second from each host", n.GetFloodRate())
}

func (a *app) networkListCommand() *cobra.Command {
	var f *filter
	cmd := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List the networks of the cluster and of this node",
		Long: `ls lists the networks of this node and all networks of the cluster. FROM shows
whether a network comes from the cluster or from the configuration file of this
node. -o wide adds this node's counters, in frames.`,
		Example:           "  overlayctl network ls\n  overlayctl network ls -o wide --watch",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error { return a.listNetworks(ctx, c, f) })
		},
	}
	f = addFilter(cmd, new(overlaydv1.ClusterNetwork))
	a.addOutput(cmd, formatWide)
	a.addLines(cmd)
	a.addWatch(cmd)
	return cmd
}

func (a *app) listNetworks(ctx context.Context, c *api.Client, f *filter) error {
	res, err := c.ListNetworks(ctx, &overlaydv1.ListNetworksRequest{})
	if err != nil {
		return err
	}
	cluster, err := c.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
	if noCluster(err) {
		err = nil
	}
	res.Networks = filtered(f, res.Networks)
	if cluster != nil {
		cluster.Networks = filtered(f, cluster.Networks)
	}
	// If the cluster query failed, print the local networks first and then return the error.
	switch {
	case a.output == formatLines:
		return cmp.Or(printLines(a, allNetworks(res.Networks, cluster.GetNetworks())), err)
	case !a.output.data():
	case cluster == nil:
		return cmp.Or(a.printMessage(res), err)
	default:
		return a.printWith(res, field{"cluster", cluster})
	}
	if cluster == nil {
		return cmp.Or(a.printNodeNetworks(res.Networks), err)
	}
	return a.printNetworks(res.Networks, cluster.Networks)
}

// allNetworks returns the cluster's networks, then those that only the node has, in the same form.
func allNetworks(node []*overlaydv1.Network, cluster []*overlaydv1.ClusterNetwork) []*overlaydv1.ClusterNetwork {
	all := slices.Clone(cluster)
	for _, n := range node {
		if !hasName(cluster, n.Name) {
			all = append(all, &overlaydv1.ClusterNetwork{Id: n.NetworkId, Name: n.Name, Vni: n.Vni})
		}
	}
	return all
}

func hasName[T interface{ GetName() string }](networks []T, name string) bool {
	return slices.ContainsFunc(networks, func(n T) bool { return n.GetName() == name })
}

// countedColumns returns the columns for this node's per-network counters.
func (a *app) countedColumns() []column {
	if a.output != formatWide {
		return []column{right("PEERS").or(3), right("DROPPED")}
	}
	return []column{
		right("PEERS"), right("FDB"), right("TAP IN"), right("TAP OUT"), right("UNDERLAY IN"), right("UNDERLAY OUT"), right("DROPPED"),
	}
}

func (a *app) counted(n *overlaydv1.Network) []string {
	k := n.GetCounters()
	if a.output != formatWide {
		return []string{strconv.Itoa(len(n.Peers)), count(k.GetFramesDropped())}
	}
	return []string{
		strconv.Itoa(len(n.Peers)), count(n.FdbEntries),
		count(k.GetTapIn().GetFrames()), count(k.GetTapOut().GetFrames()),
		count(k.GetUnderlayIn().GetFrames()), count(k.GetUnderlayOut().GetFrames()), count(k.GetFramesDropped()),
	}
}

// printNodeNetworks prints the networks of a node that is in no cluster.
func (a *app) printNodeNetworks(networks []*overlaydv1.Network) error {
	t := a.newTable(append([]column{
		left("NETWORK"), right("VNI"), left("DEVICE").or(2), left("ADDRESS"), right("MTU"),
	}, a.countedColumns()...)...)
	t.none = "No networks yet: overlayctl init makes a cluster, which has networks."
	for _, n := range networks {
		t.add(append([]string{
			n.Name, strconv.Itoa(int(n.Vni)), n.Device, strings.Join(n.Addresses, ","), strconv.Itoa(int(n.Mtu)),
		}, a.counted(n)...)...)
	}
	return t.flush()
}

// printNetworks prints the cluster's networks, followed by those that exist only on this node.
func (a *app) printNetworks(node []*overlaydv1.Network, cluster []*overlaydv1.ClusterNetwork) error {
	here := make(map[string]*overlaydv1.Network) // by ID
	for _, n := range node {
		if n.NetworkId != "" {
			here[n.NetworkId] = n
		}
	}
	columns := append([]column{
		left("NETWORK"), right("VNI"), left("FROM").or(4), left("SUBNET"), right("ENDPOINTS"), left("DEVICE").or(2), right("MTU"),
	}, a.countedColumns()...)
	t := a.newTable(append(columns, left("ENCRYPTED").or(1))...)
	t.none = "No networks yet: overlayctl network create NAME makes one."
	for _, n := range cluster {
		device, mtu, counts := "", size(n.Mtu), make([]string, len(a.countedColumns()))
		if h := here[n.Id]; h != nil {
			device, mtu, counts = h.Device, strconv.Itoa(int(h.Mtu)), a.counted(h)
			delete(here, n.Id)
		}
		t.add(append([]string{
			n.Name, strconv.Itoa(int(n.Vni)), "cluster", strings.Join(n.Subnets, ","), count(n.Endpoints), device, mtu,
		}, append(counts, yesNo(n.Encrypted))...)...)
	}
	for _, n := range node {
		from := "config"
		if n.NetworkId != "" {
			if here[n.NetworkId] == nil {
				continue // printed above
			}
			from = "cluster" // just removed from the cluster
		}
		t.add(append([]string{
			n.Name, strconv.Itoa(int(n.Vni)), from, strings.Join(n.Addresses, ","), "", n.Device, strconv.Itoa(int(n.Mtu)),
		}, append(a.counted(n), yesNo(n.Encrypted))...)...)
	}
	return t.flush()
}

func (a *app) networkInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "inspect NETWORK",
		Short:             "Show the details of a network",
		Example:           "  overlayctl network inspect blue",
		Args:              exactly("the name or ID of a network"),
		ValidArgsFunction: positions(a.completeClusterNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.GetNetwork(ctx, &overlaydv1.GetNetworkRequest{Network: args[0]})
				if kind, _ := api.Info(err); kind == api.NotFound {
					all, listErr := c.ListNetworks(ctx, &overlaydv1.ListNetworksRequest{})
					if listErr == nil && hasName(all.Networks, args[0]) {
						return fmt.Errorf("the network %s is in the configuration of this host, not in the cluster: "+
							"see overlayctl network ls -o wide", args[0])
					}
				}
				if err != nil {
					return err
				}
				if a.output.data() {
					return a.printMessage(res)
				}
				return a.printNetwork(res.GetNetwork())
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}

func (a *app) printNetwork(n *overlaydv1.ClusterNetwork) error {
	p := &paragraph{}
	p.add("network", "%s", n.GetName())
	p.add("id", "%s", n.GetId())
	p.add("VNI", "%d", n.GetVni())
	for i, subnet := range n.GetSubnets() {
		gateway := "no gateway"
		if i < len(n.GetGateways()) && n.GetGateways()[i] != "" {
			gateway = "gateway " + n.GetGateways()[i]
		}
		p.add("subnet", "%s, %s", subnet, gateway)
	}
	if n.GetMtu() == 0 {
		p.add("MTU", "derived from the underlay")
	} else {
		p.add("MTU", "%d (fixed)", n.GetMtu())
	}
	if n.GetMss() != 0 {
		p.add("MSS", "%d at most (fixed)", n.GetMss())
	}
	p.add(a.label("egress", "way out"), "%s", egressText(n))
	p.add("encrypted", "%s", yesNo(n.GetEncrypted()))
	if n.GetFloodRate() != 0 {
		p.add("multicast", "%s", flooding(n))
	}
	if n.GetServiceAddresses() {
		p.add("services", "have virtual IP addresses")
	} else if n.GetIngress() {
		p.add("services", "publish their ports through it")
	}
	if n.GetDockerName() != "" {
		p.add("in Docker", "%s", n.GetDockerName())
	}
	if n.GetDockerMode() != "" {
		p.add("mode", "%s", n.GetDockerMode())
	}
	p.add("endpoints", "%s", count(n.GetEndpoints()))
	if n.GetCreated() != nil {
		p.add("created", "%s", ago(a.now(), n.GetCreated().AsTime()))
	}
	return p.print(a.stdout, a.width)
}

func (a *app) networkRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NETWORK...",
		Aliases:           []string{"remove", "delete"},
		Short:             "Remove networks that have no endpoints",
		Example:           "  overlayctl network rm blue",
		Args:              atLeast("the name or ID of a network"),
		ValidArgsFunction: positions(a.completeClusterNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeEach(cmd.Context(), args, func(ctx context.Context, c *api.Client, network string) error {
				res, err := c.RemoveNetwork(ctx, &overlaydv1.RemoveNetworkRequest{Network: network})
				if err != nil {
					return err
				}
				return a.answer(res, "Removed network %s.", network)
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}
