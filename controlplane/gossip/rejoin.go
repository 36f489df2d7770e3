package gossip

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	rejoinLeast = 10 * time.Second
	rejoinMost  = 30 * time.Second
	// joinsAtOnce limits the missing managers contacted per round. One answer is enough to learn the others, and a
	// thousand nodes may be trying at once.
	joinsAtOnce = 3
	// extraExchanges is the number of extra push/pull rounds with a random member, after startup and after managers
	// were lost. A node that returns at a new address is silently rejected until its old entry has been dead long
	// enough. Merging partitions also lose some of their many updates. In a large cluster, memberlist's own push/pull
	// runs only every few minutes.
	extraExchanges = 3
	// maintainEvery is how often rejoin checks for missing managers, updates the listeners' MSS, and expires dead
	// nodes.
	maintainEvery = 5 * time.Second
)

func rejoinAfter() time.Duration {
	return rejoinLeast + rand.N(rejoinMost-rejoinLeast)
}

// rejoin is the goroutine "rejoin". After a long partition, each side has forgotten the other and would never contact
// it again. rejoin therefore keeps trying the managers from Config.Rejoin.
func (g *Gossip) rejoin(ctx context.Context) {
	maintenance := time.NewTimer(loop.UntilWhole(time.Now(), maintainEvery))
	defer maintenance.Stop()
	next := time.NewTimer(g.cfg.RejoinAfter())
	defer next.Stop()
	m := managers{lost: map[netip.AddrPort]bool{}}
	for left := extraExchanges; ; {
		select {
		case <-maintenance.C:
			g.members.forget()
			if g.sockets != nil {
				g.sockets.updateMSS(g.cfg.Log)
			}
			g.missingManagers(&m)
			maintenance.Reset(loop.UntilWhole(time.Now(), maintainEvery))
		case <-next.C:
			targets := g.missingManagers(&m)
			rand.Shuffle(len(targets), func(i, j int) { targets[i], targets[j] = targets[j], targets[i] })
			targets = targets[:min(len(targets), joinsAtOnce)]
			if len(m.lost) > 0 {
				left = extraExchanges
			} else if left > 0 {
				left--
				targets = append(targets, g.members.random()...)
			}
			g.exchange(ctx, targets, slog.LevelWarn)
			g.missingManagers(&m)
			next.Reset(g.cfg.RejoinAfter())
		case <-ctx.Done():
			return
		}
	}
}

// exchange runs a push/pull with the nodes at addrs, and logs a failure at a level. It returns early when ctx ends.
func (g *Gossip) exchange(ctx context.Context, addrs []netip.AddrPort, failure slog.Level) (reachedAny bool) {
	if len(addrs) == 0 || ctx.Err() != nil {
		return false
	}
	done := make(chan bool, 1)
	g.joins.Go(func() {
		reached, err := g.Join(addrs)
		defer func() { done <- reached > 0 }()
		level, attrs := slog.LevelDebug, []slog.Attr{slog.Any("addresses", addrs), slog.Int("reached", reached)}
		if err != nil {
			level, attrs = failure, append(attrs, slog.Any("error", err))
		}
		if !g.closed.Load() {
			g.cfg.Log.LogAttrs(ctx, level, "gossip: exchanged membership", attrs...)
		}
	})
	select {
	case reachedAny = <-done:
	case <-ctx.Done():
	}
	return reachedAny
}

// managers remembers which managers were missing, to count heals.
type managers struct {
	known    map[netip.AddrPort]bool // managers that have been members
	lost     map[netip.AddrPort]bool // known managers that are missing now
	returned bool                    // some that were lost have come back, while others are still lost
}

// missingManagers returns the managers that are not members.
func (g *Gossip) missingManagers(m *managers) []netip.AddrPort {
	all := g.cfg.Rejoin()
	missing := g.members.missing(all)
	g.count.missing.Store(int64(len(missing)))
	known, lost := map[netip.AddrPort]bool{}, map[netip.AddrPort]bool{}
	for _, a := range all {
		switch {
		case !slices.Contains(missing, a):
			known[a] = true
			m.returned = m.returned || m.lost[a]
		case m.known[a]:
			known[a], lost[a] = true, true
		}
	}
	if len(lost) > 0 && len(m.lost) == 0 {
		g.cfg.Log.Warn("gossip: lost some managers; trying to reach them", "addresses", missing)
	}
	if len(lost) == 0 {
		if m.returned {
			g.count.heals.Add(1)
			g.cfg.Log.Info("gossip: reached the missing managers again")
		}
		m.returned = false
	}
	m.known, m.lost = known, lost
	return missing
}
