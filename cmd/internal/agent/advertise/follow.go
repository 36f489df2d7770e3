package advertise

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// checkEvery is the minimum interval between address checks, and the retry interval for reporting to the managers. A
	// change must be seen twice in a row, because an interface that is being reconfigured may briefly have no address.
	checkEvery = 2 * time.Second
	// resyncEvery is the time between two checks without any notification, because routes can change without one.
	resyncEvery = 30 * time.Second
	// proposeTime limits one request to the managers to change the addresses.
	proposeTime = 5 * time.Second
)

// Membership is what Addresses needs of the control plane. *controlplane.Node implements it.
type Membership interface {
	Choice() controlplane.Choice
	Propose(context.Context, *statev1.Command) (*statev1.Result, error)
}

// Agent is what Addresses needs of the node agent. See *agent.Agent for the methods.
type Agent interface {
	Addresses() (id string, own, managers []netip.Addr)
	Move(to []netip.Addr) error
}

var (
	moveCheck     = &health.Check{Level: slog.LevelWarn, Message: "cannot move the VTEP to the new addresses of this host"}
	announceCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot tell the managers the new addresses of this host yet"}
)

// movable is a Membership whose connections must be closed when the host's addresses change.
type movable interface{ Readdressed([]netip.Addr) }

// Addresses keeps the addresses of this node in the cluster up to date. If they were derived and change, it moves the
// VTEP to the new ones and tells the managers. So it does if a name has new addresses. If the operator has set
// them, it logs once when one is gone. It also claims an address again that this host has, and that the managers
// gave to another node while this one was away.
type Addresses struct {
	cp      Membership
	agent   Agent
	changed <-chan struct{} // the managers' record of this node may have changed
	health  *health.Tracker
	host    Host
	log     *slog.Logger
	renamed loop.Signal // an advertised name has other addresses

	found []netip.Addr        // new addresses at the last check
	moved []netip.Addr        // the addresses that were last passed to the control plane
	had   map[netip.Addr]bool // true: assigned to this host; false: lost, and the loss was logged
}

// New returns an Addresses. changed wakes it. Call Run next.
func New(cp Membership, agent Agent, changed <-chan struct{}, h Host, log *slog.Logger) *Addresses {
	return &Addresses{
		cp: cp, agent: agent, changed: changed, health: health.New(log), host: h, log: log, renamed: loop.NewSignal(),
		had: map[netip.Addr]bool{},
	}
}

// Run checks the addresses periodically, and whenever the host or the node's record may have changed, until ctx is
// done.
func (a *Addresses) Run(ctx context.Context) error {
	changes, err := link.Watch(ctx, a.log)
	if err != nil {
		return fmt.Errorf("follow the addresses of this host: %w", err)
	}
	var resolving sync.WaitGroup
	defer resolving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	resolving.Go(func() { a.followNames(ctx, net.DefaultResolver) })
	a.run(ctx, changes)
	return nil
}

// followNames makes the addresses follow the advertised names, until ctx ends.
func (a *Addresses) followNames(ctx context.Context, r Resolver) {
	if cp, able := a.cp.(named); able {
		(&names{cp: cp, resolver: r, host: a.host, health: health.New(a.log), log: a.log, changed: a.renamed}).run(ctx)
	}
}

// run is Run with a channel that reports changes of the host. It ends when ctx does, or when changes is closed.
func (a *Addresses) run(ctx context.Context, changes <-chan struct{}) {
	var last time.Time // time of the last check
	due, soon := time.After(0), true
	for {
		select {
		case _, more := <-changes:
			if !more {
				return
			}
		case <-a.changed:
		case <-a.renamed:
		case <-due:
			last, due = time.Now(), time.After(resyncEvery)
			soon = a.check(ctx)
			if soon {
				due = time.After(checkEvery)
			}
			continue
		case <-ctx.Done():
			return
		}
		if !soon {
			due, soon = time.After(time.Until(last.Add(checkEvery))), true
		}
	}
}

// check checks the addresses once. It reports whether another check is needed even if nothing changes.
func (a *Addresses) check(ctx context.Context) (again bool) {
	id, now, managers := a.agent.Addresses()
	if id == "" {
		a.found = nil
		a.health.Forget("")
		clear(a.had)
		return false
	}
	choice := a.cp.Choice()
	a.logLost(choice, now)
	next, err := wanted(a.host, choice, now, managers)
	if err != nil {
		a.log.Debug("this host has no address for other nodes at the moment", "error", err)
		a.found = nil
		return true
	}
	twice := slices.Equal(next, a.found)
	a.found = next
	if slices.Equal(next, now) {
		a.moved = nil
		a.health.Set(announceCheck, "", nil)
		err := a.agent.Move(nil)
		a.health.Set(moveCheck, "", err, "addresses", next, "retry", checkEvery)
		return err != nil
	}
	if !twice {
		return true
	}
	if !slices.Equal(next, a.moved) {
		if cp, ok := a.cp.(movable); ok {
			cp.Readdressed(next)
		}
		a.moved = next
	}
	a.health.Set(moveCheck, "", a.agent.Move(next), "addresses", next, "retry", checkEvery)
	ctx, cancel := context.WithTimeout(ctx, proposeTime)
	defer cancel()
	_, err = a.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{
		UpdateNode: &statev1.UpdateNode{Id: id, Addresses: convert.Texts(next)},
	}})
	if err == nil {
		a.log.Info("announced the new addresses of this host to the cluster", "before", now, "addresses", next)
	}
	if ctx.Err() == nil || a.health.Text(announceCheck, "") == "" { // the text of a timeout varies
		a.health.Set(announceCheck, "", err, "addresses", next, "retry", checkEvery)
	}
	return true
}

// logLost logs once when a configured address disappears from the host.
func (a *Addresses) logLost(c controlplane.Choice, now []netip.Addr) {
	for _, x := range now {
		if c.Derived && !slices.Contains(c.Stated, x) || slices.Contains(c.Resolved, x) {
			continue // it will be replaced
		}
		_, has := a.host.HasAddress(x)
		switch had := a.had[x]; {
		case has:
			a.had[x] = true
		case had:
			a.had[x] = false
			a.log.Warn("this host lost an address that it advertises: add the address again, "+
				"or run `overlayctl node update --advertise` with another one, or with auto to follow the host",
				"address", x)
		}
	}
}
