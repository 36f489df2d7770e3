package lab

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// beat is the ping timeout during failover.
const beat = 50 * time.Millisecond

// floating runs the story of two hosts with two paths between them. The preferred path fails.
func (d *demo) floating(ctx context.Context) error {
	n, from, to := d.actors()
	inner := to.Host.Spec().Address(testbed.IPv4)
	outer := to.Host.Spec().Floating.Addr
	d.Section("Two paths between the hosts", fmt.Sprintf("%s has the address %v on the shared subnet, "+
		"and the floating address %v, which the router translates. It advertises the floating one.", to.Host.Name(), inner, outer))
	took, err := d.moved(ctx, from.Host, to.Host, inner)
	if err != nil {
		return err
	}
	// This is usually immediate. If the first probe is lost, for example because the peer does not know this host yet,
	// the other path is used until the hold-down time expires.
	d.timely(fmt.Sprintf("proof of the preferred path, to %v,", inner), returnTime, took)
	took, err = d.spare(ctx, from.Host, to.Host)
	if err != nil {
		return err
	}
	d.timely("answers from the other addresses as well", returnTime, took)
	if err := d.showCandidates(ctx, from.Host, outer); err != nil {
		return err
	}
	if err := d.duringFlow(ctx, from, to, flowPause, func(*flow) error { return d.detour(ctx, from, to) }); err != nil {
		return err
	}
	return d.ping(ctx, n, d.lab.Stations(n.Name))
}

// detour cuts the subnet and restores it, under traffic.
func (d *demo) detour(ctx context.Context, from, to testbed.Station) error {
	if err := pause(ctx, runUp); err != nil {
		return err
	}
	inner, outer := to.Host.Spec().Address(testbed.IPv4), to.Host.Spec().Floating.Addr
	d.Section("The subnet fails", "The hosts can now reach each other only through the router.")
	printCommand(d.Page, time.Since(d.start), testbed.RouterName,
		fmt.Sprintf("(drops packets between %s and %s on the subnet)", from.Host.Name(), to.Host.Name()))
	if err := d.lab.Cut(from.Host.Name(), to.Host.Name()); err != nil {
		return err
	}
	took, err := answered(ctx, from, to)
	if err != nil {
		return err
	}
	d.timely("answers again", moveTime, took)
	if _, err := d.moved(ctx, from.Host, to.Host, outer); err != nil {
		return err
	}
	if err := d.showCandidates(ctx, from.Host, inner); err != nil {
		return err
	}
	text, err := from.Host.Overlayctl(ctx, "doctor")
	if err != nil {
		return err
	}
	d.quote(text)
	first, _, _ := strings.Cut(text, "\n")
	d.check(strings.Contains(first, "is on the subnet of this host"), "overlayctl doctor to name that first", first)
	d.Section("The subnet is back", "")
	if err := d.lab.Restore(); err != nil {
		return err
	}
	took, err = d.moved(ctx, from.Host, to.Host, inner)
	if err != nil {
		return err
	}
	d.timely(fmt.Sprintf("both to use the subnet again, at %v,", inner), returnTime, took)
	return d.showCandidates(ctx, from.Host, outer)
}

// answered pings until the other endpoint replies, and returns the elapsed time.
func answered(ctx context.Context, from, to testbed.Station) (time.Duration, error) {
	start := time.Now()
	err := testbed.Await(ctx, to.Name()+" to answer", func(ctx context.Context) (bool, error) {
		r, err := load.Ping(ctx, load.PingConfig{From: from, To: to.Addrs[0], Timeout: beat})
		return r.Received > 0, err
	})
	return time.Since(start), err
}

// moved waits until a sends to b's address to, and b sends to a's address of the same kind (subnet or floating).
func (d *demo) moved(ctx context.Context, a, b *testbed.Host, to netip.Addr) (time.Duration, error) {
	back := a.Spec().Address(testbed.IPv4)
	if to == b.Spec().Floating.Addr {
		back = a.Spec().Floating.Addr
	}
	start := time.Now()
	last := ""
	what := fmt.Sprintf("%s to use %v, and %s to use %v", a.Name(), to, b.Name(), back)
	err := testbed.Await(ctx, what, func(ctx context.Context) (bool, error) {
		now := ""
		for h, want := range map[*testbed.Host]netip.Addr{a: to, b: back} {
			paths, err := paths(h, ctx)
			if err != nil {
				return false, err
			}
			if len(paths) != 1 || !inUse(paths[0], want) {
				now += fmt.Sprintf("; %s has %v", h.Name(), paths)
			}
		}
		last = now
		return now == "", nil
	})
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w%s", err, last)
	}
	return time.Since(start), err
}

// spare waits until each host has found all of its peer's addresses reachable.
func (d *demo) spare(ctx context.Context, hosts ...*testbed.Host) (time.Duration, error) {
	start := time.Now()
	err := testbed.Await(ctx, "answers at all addresses", func(ctx context.Context) (bool, error) {
		for _, h := range hosts {
			paths, err := paths(h, ctx)
			if err != nil {
				return false, err
			}
			for _, p := range paths {
				unreachable := func(c *overlaydv1.Candidate) bool { return c.State != "reachable" }
				if len(p.Candidates) < 2 || slices.ContainsFunc(p.Candidates, unreachable) {
					return false, nil
				}
			}
		}
		return true, nil
	})
	return time.Since(start), err
}

// inUse reports whether the path uses the address want and has a probed MTU.
func inUse(p *overlaydv1.Path, want netip.Addr) bool {
	return p.Remote == want.String() && p.Settled && p.Learned == "probe"
}

// showCandidates prints "overlayctl peers" and checks that it explains why the address loser was not chosen.
func (d *demo) showCandidates(ctx context.Context, h *testbed.Host, loser netip.Addr) error {
	text, err := h.Overlayctl(ctx, "peers")
	if err != nil {
		return err
	}
	d.quote(text)
	paths, err := paths(h, ctx)
	if err != nil {
		return err
	}
	why := ""
	for _, p := range paths {
		for _, c := range p.GetCandidates() {
			if c.Remote == loser.String() && !c.Chosen {
				why = c.Why
			}
		}
	}
	d.check(why != "" && strings.Contains(text, why), fmt.Sprintf("a reason why %v is not used", loser), fmt.Sprintf("%q", why))
	return nil
}
