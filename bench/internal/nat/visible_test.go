//go:build e2e

package nat

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// showsPaths checks what a user sees of the paths from home, which is relayed to random and direct to friend.
func (c *cluster) showsPaths(t *testing.T) {
	server, home, friend, random := c.nodes[0], c.node("home"), c.node("friend"), c.node("random")
	explain := func(to *node) string {
		return fmt.Sprintf("explain %s %s", containerName(home.Name(), plain), containerName(to.Name(), plain))
	}
	home.says(t, "peers", "node random, relayed by server: both hosts are behind NAT", "node friend, direct: it is behind NAT")
	home.says(t, "mtu", "relayed by server; packets above the path MTU are split")
	home.says(t, explain(random), "the path is relayed by server", "random, container random-p", "the reply comes back the same way")
	home.says(t, explain(friend), fmt.Sprintf("the path is direct, to %v:4789", friend.outside()))
	status, err := server.daemon.GetStatus(t.Context(), &overlaydv1.GetStatusRequest{})
	if err != nil || status.GetStatus().GetUnderlay().GetDatagramsRelayed() == 0 {
		t.Errorf("the relay has counted nothing: %v, %v", status, err)
	}
}

// says waits until the output of a command has all these texts, whatever its spacing.
func (n *node) says(t *testing.T, command string, wants ...string) {
	t.Helper()
	await(t, command, func(ctx context.Context) error {
		out, err := n.Overlayctl(ctx, strings.Fields(command)...)
		for _, want := range wants {
			if err == nil && !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
				err = fmt.Errorf("%q is missing in\n%s", want, out)
			}
		}
		return err
	})
}

// showsNoPath checks that a missing path counts as an outage, and not as a narrow path.
func showsNoPath(t *testing.T, from, to *node) {
	from.says(t, "peers", "neither a direct path nor a relay")
	from.says(t, "events", to.Name()+" unreachable")
	if mtus := from.ctl(t, "mtu"); strings.Contains(mtus, "outer IPv6") {
		t.Errorf("the placeholder counts as an IPv6 path:\n%s", mtus)
	}
	for _, network := range networks {
		size, err := from.on(network).MTU("eth0")
		linktest.Must(t, err)
		sh(t, &from.on(network).Namespace, "ip route flush cache")
		_ = ping(t.Context(), from, to, network, 0, size) // it cannot arrive
		if route := sh(t, &from.on(network).Namespace, "ip route get %v", to.address(network)); strings.Contains(route, "mtu") {
			t.Errorf("on %s, the container has learned a smaller MTU: %s", network, route)
		}
	}
}

// showsBrokenRelay cuts each hop of a relayed path in turn.
func (c *cluster) showsBrokenRelay(t *testing.T) {
	server, home, random := c.nodes[0], c.node("home"), c.node("random")
	for _, end := range []*node{home, random} {
		restore := c.drop(t, "udp, tcp", server, end) // or the TLS connection would take over
		await(t, "a problem while the relay does not reach "+end.Name(), func(ctx context.Context) error {
			_ = ping(ctx, home, random, plain, 0, 100) // an idle path is probed rarely
			p, err := home.peer(ctx, random)
			if err == nil && p.Problem == "" {
				return fmt.Errorf("home has %v", p)
			}
			return err
		})
		restore()
		awaitPath(t, home, random, relayed)
	}
}
