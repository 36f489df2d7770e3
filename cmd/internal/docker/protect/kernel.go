package protect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// An overlay's namespace gets this table of the family bridge. The name of its chain has the size.
const table, chainPrefix = "overlayd-protect", "clamp_"

// beforeBridgeNetfilter is the priority "filter" of the family bridge. Docker loads br_netfilter, which takes each packet at the
// priority -1. On Linux 6.1 it then skips the chains of priority 0.
const beforeBridgeNetfilter = -200

// outdatedClamp is the size of a clamp with another name. That of 0.4.0 has the priority 0, so the plan replaces it.
const outdatedClamp = -1

// clampOf returns the size to which the chains of the table clamp.
func clampOf(chains []string) int {
	if len(chains) == 0 {
		return 0
	}
	number, current := strings.CutPrefix(chains[0], chainPrefix)
	size, err := strconv.Atoi(number)
	if !current || err != nil {
		return outdatedClamp
	}
	return size
}

// read returns the state of the overlay networks. docker is the engine's socket if the containers need their names, or else "".
func read(ctx context.Context, docker string) (*state, error) {
	host, inner, err := scan.Namespaces(scan.Options{})
	if err != nil {
		return nil, err
	}
	if docker != "" {
		containers, _ := engines.Host{Docker: docker}.List(ctx) // without them, the host names stay
		scan.Name(containers, inner)
	}
	s := &state{Snapshot: &facts.Snapshot{Host: *host, Inner: inner}, clamps: map[uint64]int{}}
	for _, n := range s.overlays() {
		_ = scan.Enter(n, func() error { // after an error, the plan writes the table, and that reports it
			chains, err := nft.With(nftables.TableFamilyBridge, table, (*nft.Table).Chains)
			s.clamps[n.Inode] = clampOf(chains)
			return err
		})
	}
	return s, nil
}

// apply makes a change in an overlay or a container.
func (c change) apply() error {
	return scan.Enter(c.in, func() error {
		if c.in.Role == facts.Container {
			return c.applyRoute()
		}
		want := new(nft.Ruleset)
		if c.size > 0 {
			priority := nftables.ChainPriorityRef(beforeBridgeNetfilter)
			want.Chains = []nft.Chain{{
				Chain: nft.BaseChain(fmt.Sprint(chainPrefix, c.size), nftables.ChainTypeFilter, nftables.ChainHookForward, priority),
				Rules: func(r *nft.Rules) {
					for _, limit := range nft.LimitMSS(c.size) {
						r.Add("clamp the MSS to the path between the nodes", limit)
					}
				},
			}}
		}
		_, err := nft.With(nftables.TableFamilyBridge, table, func(t *nft.Table) (nft.Change, error) { return t.Apply(want) })
		return err
	})
}

// applyRoute adds the new route before it deletes the old ones, so that no packet sees Docker's.
func (c change) applyRoute() error {
	convert := func(r facts.Route) *netlink.Route {
		out := &netlink.Route{
			Dst:       route.Network(r.Dst),
			LinkIndex: r.Link,
			Protocol:  facts.OwnProtocol,
			MTU:       r.MTU,
			Priority:  r.Metric,
			Src:       r.Source.AsSlice(),
		}
		if r.Dst.Addr().Is4() {
			out.Scope = netlink.SCOPE_LINK
		}
		return out
	}
	want := c.route
	want.MTU = c.size
	if want.Dst.Addr().Is6() { // its routes of one metric keep the order of their creation
		want.Metric = max(1, want.Metric-1)
	}
	var err error
	switch {
	case c.size > 0 && want.Dst.Addr().Is6():
		return netlink.RouteReplace(convert(want))
	case c.size > 0:
		if slices.ContainsFunc(c.stale, func(r facts.Route) bool { return r.MTU == c.size }) { // it exists, but is not the first
			err = netlink.RouteDel(convert(want))
		}
		err = cmp.Or(err, netlink.RouteAddEcmp(convert(want))) // without NLM_F_EXCL and NLM_F_APPEND, it goes first
	}
	for _, r := range c.stale {
		if err == nil && r.MTU != c.size {
			err = netlink.RouteDel(convert(r))
		}
	}
	return err
}

// Remove undoes the changes in Docker's overlay networks and containers. The rules of the host go with package hostrules' table.
func Remove(ctx context.Context) error {
	s, err := read(ctx, "")
	if err != nil {
		return err
	}
	for _, c := range plan(s, 0) {
		err = errors.Join(err, c.apply())
	}
	return err
}
