package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// guestExchange is the longest time between two exchanges of membership of a node behind NAT.
	guestExchange = 30 * time.Minute
	// checksAtOnce limits the pings to nodes that a hub no longer hears. A whole site may have lost its power.
	checksAtOnce = 32
)

// announceToGuests is the goroutine "guests". Gossip misses a node now and then, and a passive one would not notice.
func (g *Gossip) announceToGuests(ctx context.Context) {
	var announced Digest
	for pause := g.cfg.Timing.Probe; loop.Sleep(ctx, loop.UntilWhole(time.Now(), pause)); {
		if len(g.cfg.Hubs.Guests()) == 0 {
			pause = maintainEvery // a new guest probes for a minute
			continue
		}
		pause = g.cfg.Timing.Probe
		c := g.claim()
		if c.digest == announced {
			continue
		}
		sealed, err := g.keys.Load().sealPacket(g.cluster, c.append([]byte{partUser, messageAnnounce}))
		if err != nil {
			g.cfg.Log.Debug("gossip: cannot announce a change to the nodes behind NAT", "error", err)
			continue
		}
		g.cfg.Hubs.SendToGuests(sealed)
		announced = c.digest
	}
}

// reviveGuests is the goroutine "revive". A passive node sends no probes, so it would not learn that it was declared dead.
func (g *Gossip) reviveGuests(ctx context.Context) {
	for loop.Sleep(ctx, loop.UntilWhole(time.Now(), maintainEvery)) {
		gone := g.goneGuests()
		rand.Shuffle(len(gone), func(i, j int) { gone[i], gone[j] = gone[j], gone[i] })
		g.exchange(ctx, gone[:min(len(gone), joinsAtOnce)], slog.LevelDebug)
	}
}

// goneGuests returns the addresses of the guests that are no members. The tunnel ignores the port.
func (g *Gossip) goneGuests() []netip.AddrPort {
	var out []netip.AddrPort
	for _, guest := range slices.DeleteFunc(g.cfg.Hubs.Guests(), func(a netip.Addr) bool { return g.members.isPresent(idOf(a)) }) {
		out = append(out, netip.AddrPortFrom(guest, g.cfg.Advertise.Port()))
	}
	return out
}

// idOf returns the ID that a placeholder contains.
func idOf(placeholder netip.Addr) string {
	a := placeholder.As16()
	return fmt.Sprintf("%x", a[8:])
}

// watchHeard is the goroutine "silence".
func (g *Gossip) watchHeard(ctx context.Context) {
	var before []netip.Addr
	for pause := maintainEvery; loop.Sleep(ctx, loop.UntilWhole(time.Now(), pause)); {
		if len(g.cfg.Hubs.Guests()) == 0 { // all members probe
			before, pause = nil, maintainEvery
			continue
		}
		heard := g.cfg.Hubs.Heard()
		slices.SortFunc(heard, netip.Addr.Compare)
		var checks errgroup.Group
		checks.SetLimit(checksAtOnce)
		for _, node := range before {
			if _, still := slices.BinarySearchFunc(heard, node, netip.Addr.Compare); !still {
				checks.Go(func() error {
					g.suspectUnlessAnswers(idOf(node))
					return nil
				})
			}
		}
		_ = checks.Wait() // none fails
		before, pause = heard, g.cfg.Timing.Probe
	}
}

// suspectUnlessAnswers probes a member out of turn. Another hub may still answer for it. memberlist has no call that raises a suspicion,
// so it gets the message that a failed probe would make.
func (g *Gossip) suspectUnlessAnswers(id string) {
	at, incarnation, alive := g.members.alive(id)
	if !alive || !g.enter() {
		return
	}
	defer g.calls.Done()
	if _, err := g.list.Ping(id, net.UDPAddrFromAddrPort(at)); err == nil {
		return
	}
	suspicion := notice{part: partSuspect, node: id, from: g.cfg.NodeID, incarnation: incarnation}
	g.transport.pass(&memberlist.Packet{Buf: suspicion.bytes(), From: &net.UDPAddr{}, Timestamp: time.Now()})
}

// exchangeAsGuest is the goroutine "refresh". A node that was cut off takes live members for dead, and memberlist's own exchanges rarely
// pick a partner that a node behind NAT may call.
func (g *Gossip) exchangeAsGuest(ctx context.Context) {
	exchanged := time.Now() // by the join
	for loop.Sleep(ctx, loop.UntilWhole(time.Now(), maintainEvery)) {
		began, reconnected := time.Now(), g.cfg.Hubs.Reconnected()
		due := reconnected.After(exchanged) || began.Sub(exchanged) >= guestExchange
		if reconnected.IsZero() || !due {
			continue
		}
		managers := g.cfg.Rejoin()
		rand.Shuffle(len(managers), func(i, j int) { managers[i], managers[j] = managers[j], managers[i] })
		for _, manager := range managers {
			if g.exchange(ctx, []netip.AddrPort{manager}, slog.LevelDebug) {
				exchanged = began
				break
			}
		}
	}
}
