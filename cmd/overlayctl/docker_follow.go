package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// swarmTime limits a question about the Swarm that only adds a hint to another command.
const swarmTime = 3 * time.Second

func (a *app) dockerFollowCommand() *cobra.Command {
	req := new(overlaydv1.FollowSwarmRequest)
	cmd := &cobra.Command{
		Use:   "follow",
		Short: "Let the cluster's nodes follow those of the Docker Swarm",
		Long: `follow makes the Swarm's managers the managers of overlayd, and its workers the
workers. From then on, docker node promote, demote and rm apply to overlayd too.
Hosts that never belonged to the Swarm stay as they are.

Run it once, on a manager of both. A cluster that overlayctl docker setup has
created follows from the start.`,
		Example: "  overlayctl docker follow --dry-run\n  overlayctl docker follow",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return request(cmd, a, changeTimeout, (*api.Client).FollowSwarm, req, func(res *overlaydv1.FollowSwarmResponse) error {
				return a.answer(res, "%s", followText(req, res))
			})
		},
	}
	cmd.Flags().BoolVar(&req.Off, "off", false, "stop following; all nodes keep their roles")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "only list the changes")
	a.addOutput(cmd)
	return cmd
}

func followText(req *overlaydv1.FollowSwarmRequest, res *overlaydv1.FollowSwarmResponse) string {
	text, will := "The cluster follows the nodes of the Swarm.", "will"
	if req.DryRun {
		text, will = "This is a dry run.", "would"
	}
	switch {
	case req.Off:
		return fmt.Sprintf("The cluster %s not follow the Swarm. All nodes keep their roles.", will)
	case res.Swarm == "":
		return fmt.Sprintf("This host is in no Swarm. The cluster %s follow the first one that it manages.", will)
	case len(res.Changes) == 0:
		text += "\nNo node has to change."
	default:
		text += fmt.Sprintf("\noverlayd %s %s.", will, strings.Join(res.Changes, ", "))
	}
	if len(res.Others) > 0 {
		text += fmt.Sprintf("\nNot found in the Swarm, and left alone: %s.", strings.Join(res.Others, ", "))
	}
	return text
}

// followedSwarm returns nil if the daemon does not know, as with an older release or without Docker.
func followedSwarm(ctx context.Context, c *api.Client) *overlaydv1.GetSwarmResponse {
	ctx, cancel := context.WithTimeout(ctx, swarmTime)
	defer cancel()
	res, _ := c.GetSwarm(ctx, &overlaydv1.GetSwarmRequest{})
	return res
}

// warnOfSwarm warns that a role set by hand may not last. verb is promote or demote.
func (a *app) warnOfSwarm(ctx context.Context, c *api.Client, verb string, n *overlaydv1.Node) {
	if slices.Contains(followedSwarm(ctx, c).GetMembers(), n.GetId()) {
		fmt.Fprintf(a.stderr, "Warning: %s follows the Docker Swarm, and will take the role that it has there. "+
			"Use `docker node %s`, or `overlayctl docker follow --off`.\n", n.GetName(), verb)
	}
}
