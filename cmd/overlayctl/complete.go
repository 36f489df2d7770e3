package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// maxCompletions bounds how many endpoints the shell is offered.
const maxCompletions = 256

// completion returns the candidates for one argument or flag value.
type completion = cobra.CompletionFunc

// complete builds a completion that queries the daemon with a short timeout.
func (a *app) complete(names func(context.Context, *api.Client, []string) ([]string, error)) completion {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		client := api.NewClient(a.socket)
		defer client.Close()
		out, err := names(ctx, client, args)
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// positions uses one completion per positional argument, and offers nothing for further arguments.
func positions(each ...completion) completion {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(each) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return each[len(args)](cmd, args, toComplete)
	}
}

// completeFlag completes the values of a flag.
func completeFlag(cmd *cobra.Command, name string, c completion) {
	// This fails only for an unknown flag or a duplicate registration. Both are obvious programming errors.
	_ = cmd.RegisterFlagCompletionFunc(name, c)
}

// completeNetwork offers the networks of this node.
func (a *app) completeNetwork() completion {
	return a.complete(func(ctx context.Context, c *api.Client, _ []string) (names []string, _ error) {
		res, err := c.ListNetworks(ctx, &overlaydv1.ListNetworksRequest{})
		for _, n := range res.GetNetworks() {
			names = append(names, cobra.CompletionWithDesc(n.Name, fmt.Sprintf("VNI %d", n.Vni)))
		}
		return names, err
	})
}

// completeClusterNetwork offers the networks of the cluster.
func (a *app) completeClusterNetwork() completion {
	return a.complete(func(ctx context.Context, c *api.Client, _ []string) (names []string, _ error) {
		res, err := c.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
		for _, n := range res.GetNetworks() {
			names = append(names, cobra.CompletionWithDesc(n.Name, fmt.Sprintf("VNI %d, %s", n.Vni, strings.Join(n.Subnets, ","))))
		}
		return names, err
	})
}

// completeNode offers the nodes of the cluster.
func (a *app) completeNode() completion {
	return a.complete(func(ctx context.Context, c *api.Client, _ []string) (names []string, _ error) {
		res, err := c.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
		for _, n := range res.GetNodes() {
			names = append(names, cobra.CompletionWithDesc(n.Name, n.Role+", "+n.Status))
		}
		return names, err
	})
}

// completeEndpoint offers the endpoints of the network given as the first argument.
func (a *app) completeEndpoint() completion {
	return a.complete(func(ctx context.Context, c *api.Client, args []string) (names []string, _ error) {
		req := &overlaydv1.ListEndpointsRequest{Network: args[0], PageSize: maxCompletions}
		res, err := c.ListEndpoints(ctx, req)
		for _, e := range res.GetEndpoints() {
			names = append(names, cobra.CompletionWithDesc(cmp.Or(e.Name, e.Id), strings.Join(e.Ips, ",")+" on "+e.Node))
		}
		return names, err
	})
}

// completeNetNS offers the network namespaces of this host.
func (a *app) completeNetNS() completion {
	return func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return a.namespaces(), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeRole offers the two roles.
func completeRole() completion {
	return cobra.FixedCompletions([]string{api.RoleWorker, api.RoleManager}, cobra.ShellCompDirectiveNoFileComp)
}

// completeFile uses the shell's file name completion.
func completeFile() completion {
	return cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
}

// completeNothing disables completion for free-form values.
func completeNothing() completion {
	return cobra.FixedCompletions(nil, cobra.ShellCompDirectiveNoFileComp)
}
