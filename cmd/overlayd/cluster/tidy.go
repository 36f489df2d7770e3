package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

const (
	// retryEvery is the time between two attempts.
	retryEvery = 5 * time.Second
	// tidyTime limits the requests of one run of tidy to the managers.
	tidyTime = 5 * time.Second
	// tellLoss is how long a container that lost its interface is reported.
	tellLoss = time.Hour
)

// hurry makes tidy run soon.
func (f *Follower) hurry() {
	select {
	case f.untidy <- struct{}{}:
	default:
	}
}

// tidy retries what failed, reports attached endpoints that the managers do not know, and removes endpoints whose
// namespace is gone.
func (f *Follower) tidy(ctx context.Context) {
	f.mu.Lock()
	if f.vtep == nil {
		f.openUnderlay()
	}
	f.stateNodes()
	f.sizePackets()
	f.forgetNodes()
	f.mu.Unlock()
	f.leasePorts(ctx)
	f.mu.Lock()
	var confirm, tell, remove []string
	lost := false
	for id, n := range f.networks {
		if n.problem != "" {
			f.settle(id)
		}
	}
	reconcileStandby(f)
	for _, a := range f.list() {
		// A search for a thousand namespaces takes long, so containers that start get their turn in between.
		f.mu.Unlock()
		f.mu.Lock()
		if f.attached[a.ID] != a {
			continue
		}
		n := f.networks[a.Network]
		known := n != nil && n.endpoints[a.ID] != nil
		switch {
		case f.keeps(a.ID): // another container is about to have it
		case a.Removing:
			remove = append(remove, a.ID)
		case !known:
			if f.index >= a.Index { // it was removed while the copy did not have it yet
				f.network(a.Network)
				f.settle(a.Network)
			}
			lost = lost || a.lost
		default:
			at := f.locate(a)
			if at != unsure && a.Ended != (at == gone) {
				a.Ended, f.changed = at == gone, true
			}
			switch {
			case at == gone:
				f.log.Info("removing an endpoint whose namespace is gone", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS)
				remove = append(remove, a.ID)
			case at == here && !a.there:
				f.settle(a.Network)
			case at == here && a.Untold:
				tell = append(tell, a.ID)
			case at == here && !a.Confirmed:
				confirm = append(confirm, a.ID)
			}
		}
	}
	f.changed = f.changed || f.unsaved != ""
	f.saveChanges()
	f.mu.Unlock()
	if len(confirm)+len(tell)+len(remove) == 0 && !lost {
		return
	}
	if silent, _ := f.silent(ctx); silent {
		return // until this host asks for them, containers can use these addresses
	}
	ctx, cancel := context.WithTimeout(ctx, tidyTime)
	defer cancel()
	f.claim(ctx)
	for _, id := range confirm {
		if err := f.Confirm(ctx, id); err != nil {
			f.log.Warn("cannot confirm an endpoint yet", "endpoint", id, "error", err)
		}
	}
	for _, id := range tell {
		if err := f.reportContainer(ctx, id); err != nil {
			f.log.Warn("cannot tell the managers yet which container has an endpoint", "endpoint", id, "error", err)
		}
	}
	for _, id := range remove {
		if !f.dismiss(id) {
			continue
		}
		if err := f.Release(ctx, id); err != nil {
			f.log.Warn("cannot remove an endpoint yet", "endpoint", id, "error", err)
		}
	}
}

// Confirm tells the managers that an endpoint is attached, so that they keep its addresses.
func (f *Follower) Confirm(ctx context.Context, id string) error {
	self, _ := f.cp.Self()
	_, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_ConfirmEndpoint{
		ConfirmEndpoint: &statev1.ConfirmEndpoint{Id: id, Node: self},
	}})
	if err != nil {
		return err // if the managers have removed it, the follower notices and claims it again
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if a := f.attached[id]; a != nil {
		a.Confirmed = true
		return f.save()
	}
	return nil
}

// Remove removes an endpoint from the cluster, and its interface if that is here. If the managers do not answer,
// nothing changes.
func (f *Follower) Remove(ctx context.Context, id string) error {
	f.mu.Lock()
	// The managers may do it even if their answer gets lost.
	if a := f.attached[id]; a != nil {
		a.dismissed = true
	} else if e := f.cp.Tables().Endpoint(id); e.GetSpare() && f.stock.leaving[id] == nil {
		if err := f.retire([]*statev1.Endpoint{e}); err != nil {
			f.mu.Unlock()
			return err
		}
	}
	f.mu.Unlock()
	if _, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: id}}}); err != nil {
		return err
	}
	return f.Detach(id)
}

// Release removes the interface of an endpoint, if it is on this host, and the endpoint from the cluster. It is no
// error if either is gone. If the managers do not answer, it returns errToldLater: the interface is gone, and they
// are told later.
func (f *Follower) Release(ctx context.Context, id string) error {
	f.mu.Lock()
	delete(f.stock.kept, id)
	a := f.attached[id]
	if a == nil && f.stock.leaving[id] == nil && f.cp.Tables().Endpoint(id).GetSpare() {
		f.mu.Unlock()
		return nil // it is in stock again
	}
	if a != nil {
		a.Removing = true
		if n := f.networks[a.Network]; n != nil && n.up && f.vtep != nil {
			if err := f.vtep.Detach(n.vtepName, a.key()); err != nil {
				f.mu.Unlock()
				return err
			}
		}
		a.there = false
		f.nameAttached()
		reconcileStandby(f)
		if err := f.save(); err != nil {
			f.mu.Unlock()
			return err
		}
	}
	f.mu.Unlock()
	if a != nil {
		if silent, _ := f.silent(ctx); silent {
			return errToldLater // and until then another container can have it
		}
	}
	return f.Remove(ctx, id)
}

// claim registers endpoints again whose interfaces are on this host but which the managers no longer know: their
// leases ended while no manager answered, or the managers went back to a backup. The endpoints keep their names and
// addresses, and get new IDs. A container loses its interface only if somebody else has one of the addresses.
func (f *Follower) claim(ctx context.Context) {
	f.claiming.Lock()
	defer f.claiming.Unlock()
	f.mu.Lock()
	var all []*attachment
	for _, a := range f.attached {
		if a.lost {
			all = append(all, a)
		}
	}
	f.mu.Unlock()
	for _, a := range all {
		if err := f.claimOne(ctx, a); err != nil {
			f.log.Warn("cannot register an endpoint again yet", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS, "error", err)
		}
	}
}

func (f *Follower) claimOne(ctx context.Context, a *attachment) error {
	self, _ := f.cp.Self()
	f.mu.Lock()
	n := f.networks[a.Network]
	if f.attached[a.ID] != a || !a.lost || n == nil || n.state == nil {
		f.mu.Unlock()
		return nil
	}
	if at := f.locate(a); at != here {
		defer f.mu.Unlock()
		if at == unsure {
			return nil
		}
		return errors.Join(f.takeAway(a), f.save())
	}
	// It may exist already: the answer was lost, or this daemon stopped in between.
	var e *statev1.Endpoint
	for _, x := range n.endpoints {
		if x.Node == self && macText(x.Mac) == a.MAC && slices.Equal(x.Ips, a.IPs) && f.attached[x.Id] == nil {
			e = x
		}
	}
	mac, bad := addr.ParseMAC(a.MAC)
	add := &statev1.AddEndpoint{
		Network: a.Network, Node: self, Name: a.Name, Aliases: a.Aliases, Ips: slices.Clone(a.IPs), Mac: mac[:],
		AllowAddresses: a.Allowed, AllowMacs: macsOf(a.Stations), Router: a.Forwards,
	}
	f.mu.Unlock()
	if bad != nil {
		return f.giveUp(a, fmt.Errorf("nothing is noted of its addresses: %w", bad))
	}
	for e == nil {
		res, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
		r, refused := errors.AsType[controlplane.Refusal](err)
		switch {
		case err == nil:
			e = res.Endpoint
		case refused && r.Kind == statev1.Error_KIND_EXISTS && strings.HasSuffix(r.Field, ".name") && add.Name != "":
			f.log.Warn("registered an endpoint again without its name, which another endpoint has now", "name", add.Name, "netns", a.NetNS)
			add.Name = ""
		case refused && strings.HasSuffix(r.Field, ".allow_addresses") && len(add.AllowAddresses) > 0:
			f.log.Warn("registered an endpoint again without the further addresses that it was allowed", "addresses", add.AllowAddresses, "netns", a.NetNS, "error", err)
			add.AllowAddresses = nil
		case refused && strings.HasSuffix(r.Field, ".allow_macs") && len(add.AllowMacs) > 0:
			f.log.Warn("registered an endpoint again without the further MAC addresses that it was allowed", "macs", a.Stations, "netns", a.NetNS, "error", err)
			add.AllowMacs = nil
		case refused && r.Kind == statev1.Error_KIND_EXISTS && f.inStock(a):
			return err // ends when this host knows the restored backup
		case refused && r.Kind != statev1.Error_KIND_REFUSED: // as of a drained node
			return f.giveUp(a, err)
		default:
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.attached[a.ID] != a {
		return nil // it was removed meanwhile; the new endpoint is reported as one without an interface
	}
	delete(f.attached, a.ID)
	a.Key, a.ID, a.Confirmed, a.lost, a.Untold = a.key(), e.Id, true, false, false
	a.know(e)
	f.attached[a.ID] = a
	f.log.Info("registered an endpoint again", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS, "ips", a.IPs)
	if !a.there {
		f.settle(a.Network)
	}
	return f.save()
}

// giveUp removes an interface whose endpoint cannot be registered again.
func (f *Follower) giveUp(a *attachment, why error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	text := fmt.Sprintf("%s lost its interface in %s with %s: %v: run `overlayctl endpoint add` for it again", cmp.Or(a.Name, "endpoint "+a.ID), a.NetNS, strings.Join(a.IPs, ", "), why)
	f.log.Error("a container lost its interface", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS, "ips", a.IPs, "error", why)
	f.told = append(f.told, loss{text, a.NetNS, time.Now()})
	err := f.takeAway(a)
	f.settle(a.Network)
	return errors.Join(err, f.save())
}

// loss is a container that lost its interface.
type loss struct {
	text, netns string
	at          time.Time
}

// losses describes, for people, which containers lost their interfaces, and which endpoints of this host have none.
// f.mu is held.
func (f *Follower) losses() []string {
	f.told = slices.DeleteFunc(f.told, func(l loss) bool {
		return time.Since(l.at) > tellLoss || slices.ContainsFunc(f.list(), func(a *attachment) bool { return a.NetNS == l.netns && a.Leased.After(l.at) })
	})
	var out []string
	for _, l := range f.told {
		out = append(out, l.text)
	}
	var names []string
	for _, e := range f.bare() {
		names = append(names, cmp.Or(e.Name, e.Id))
	}
	if len(names) > 0 {
		slices.Sort(names)
		more := ""
		if len(names) > 10 {
			more = fmt.Sprintf(" and %d more", len(names)-10)
			names = names[:10]
		}
		out = append(out, fmt.Sprintf("endpoints of this host without an interface, as after a reboot or a restored backup: %s%s: run `overlayctl endpoint add` for their containers again, or `overlayctl endpoint rm`", strings.Join(names, ", "), more))
	}
	return out
}

// Bare returns the IDs of the endpoints that bare returns.
func (f *Follower) Bare() map[string]bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]bool{}
	for _, e := range f.bare() {
		out[e.Id] = true
	}
	return out
}

func (f *Follower) list() []*attachment {
	out := make([]*attachment, 0, len(f.attached))
	for _, a := range f.attached {
		out = append(out, a)
	}
	return out
}

// bare returns the endpoints that the managers have on this host and that have no interface here. Endpoints that are
// just being attached still have a lease, and are left out. f.mu is held.
func (f *Follower) bare() []*statev1.Endpoint {
	self, _ := f.cp.Self()
	if self == "" || f.vtep == nil {
		return nil
	}
	var out []*statev1.Endpoint
	for _, e := range f.cp.Tables().Endpoints("", self) {
		if a := f.attached[e.Id]; e.LeaseEnd == nil && !idle(e) && (a == nil || !a.there && !a.Removing && f.locate(a) == absent) {
			out = append(out, e)
		}
	}
	return out
}
