package cluster

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Containers can start while no manager answers, because this host keeps addresses in stock: endpoints without a
// container, which all nodes have in their copies already. The managers learn later which container has one. If that
// container goes before then, the next one can have the endpoint, so a container can be made again any number of
// times.

const (
	// spareRules is the version of the rules of the cluster's state with which nodes came to have a stock.
	spareRules = 2
	// stockSize is how many addresses a host keeps in stock on each network on which it has containers.
	stockSize = 4
	// leastSubnet is how many addresses an IPv4 subnet has to have for that.
	leastSubnet = 64
	// leaderTime is how long a container waits for the managers before it gets an address from the stock.
	leaderTime = 3 * time.Second
	// recheckTime replaces leaderTime for silenceTime after the managers have not answered. A leader that is back
	// answers within it.
	recheckTime = 200 * time.Millisecond
	silenceTime = 5 * time.Second
)

// stock is what this host has given out of its stock without the managers knowing. Follower.mu guards the maps.
type stock struct {
	fresh   func(context.Context) error // asks the leader: controlplane.Node.Fresh
	kept    map[string]time.Time        // until when endpoints are kept for containers that are about to come, by ID
	leaving map[string]*attachment      // endpoints that no container gets any more, by ID: see retire
	wanted  map[claimed]time.Time       // until when addresses are left to others
	silence atomic.Pointer[time.Time]   // until when the managers get only recheckTime; nil = they have answered
}

// errToldLater means that all is done on this host, and that the managers are told when they answer again.
var errToldLater = errors.New("the managers have no leader and will be told later")

// silent reports whether the managers are unable to decide at the moment. It waits for them for some seconds. It
// returns an error if they answer but reject this node, if the node is in no cluster, or if it is the copy of another
// host.
func (f *Follower) silent(ctx context.Context) (bool, error) {
	if err := f.cp.Sole(ctx); err != nil {
		return false, known(err)
	}
	wait := leaderTime
	if until := f.stock.silence.Load(); until != nil && time.Now().Before(*until) {
		wait = recheckTime
	}
	soon, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := known(f.stock.fresh(soon))
	if err == nil {
		f.stock.silence.Store(nil)
	}
	if kind, _ := api.Info(err); err == nil || api.Kind(kind) != api.Unavailable || ctx.Err() != nil {
		return false, err
	}
	if wait == leaderTime {
		f.stock.silence.Store(new(time.Now().Add(silenceTime)))
	}
	return true, nil
}

// wish describes the endpoint that a container needs. The zero value means any.
type wish struct {
	name, mac string
	ips       []string
}

// fromStock returns an endpoint of this host that a container can have at once, or nil. The endpoint is reserved for
// the container for the time of a lease.
func (f *Follower) fromStock(network string, w wish) *statev1.Endpoint {
	self, _ := f.cp.Self()
	t := f.cp.Tables()
	// The managers could not be told who has it while the cluster works by older rules.
	if t.Rules() < spareRules || t.Node(self).GetAvailability() == statev1.Availability_AVAILABILITY_DRAIN {
		return nil
	}
	all := t.Endpoints(network, self)
	f.mu.Lock()
	defer f.mu.Unlock()
	all = slices.DeleteFunc(all, func(e *statev1.Endpoint) bool {
		return !f.vacant(e) || w.mac != "" && w.mac != macText(e.Mac) ||
			slices.ContainsFunc(w.ips, func(ip string) bool { return !slices.Contains(e.Ips, ip) })
	})
	if len(all) == 0 {
		return nil
	}
	e := slices.MinFunc(all, func(a, b *statev1.Endpoint) int { return cmp.Compare(f.rank(a, w), f.rank(b, w)) })
	f.stock.kept[e.Id] = time.Now().Add(leaseTime)
	return e
}

// keeps reports whether an endpoint is reserved for a container that is about to come. f.mu is held.
func (f *Follower) keeps(id string) bool { return time.Now().Before(f.stock.kept[id]) }

// idle reports whether an endpoint is of a kind that has no container.
func idle(e *statev1.Endpoint) bool { return e.Host || e.Spare }

// rank is the lower, the better an endpoint is for a container: that of its predecessor, one of the stock, one of somebody else.
func (f *Follower) rank(e *statev1.Endpoint, w wish) int {
	switch {
	case w.name != "" && e.Name == w.name:
		return 0
	case e.Spare:
		return 1
	}
	return 2
}

// vacant reports whether an endpoint of this host has no container and no special permissions, and nobody can have
// asked the managers to remove it. f.mu is held.
func (f *Follower) vacant(e *statev1.Endpoint) bool {
	if e.Host || e.Router || len(e.AllowAddresses) > 0 || e.LeaseEnd != nil || f.stock.leaving[e.Id] != nil || f.keeps(e.Id) {
		return false
	}
	a := f.attached[e.Id]
	if a == nil {
		return e.Spare
	}
	return !a.dismissed && !a.lost && (a.Removing || f.locate(a) == gone)
}

// dismiss reports whether an endpoint still has to be removed. From then on no other container gets it.
func (f *Follower) dismiss(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil || f.keeps(id) || !a.Removing && f.locate(a) != gone {
		return false
	}
	a.dismissed = true
	return true
}

// inStock reports whether some node has an address of an attachment in stock.
func (f *Follower) inStock(a *attachment) bool {
	return slices.ContainsFunc(f.cp.Tables().Endpoints(a.Network, ""), func(e *statev1.Endpoint) bool {
		return e.Spare && slices.ContainsFunc(a.IPs, func(ip string) bool { return slices.Contains(e.Ips, ip) })
	})
}

// putBack returns an endpoint to the stock if no container has come.
func (f *Follower) putBack(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.stock.kept, id)
}

// asHere returns an endpoint as this host has it, which the managers may not know yet; nil if it has no container.
func (f *Follower) asHere(e *statev1.Endpoint) *statev1.Endpoint {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch a := f.attached[e.GetId()]; {
	case e == nil, a == nil && e.Spare, a != nil && a.Removing:
		return nil
	case a != nil && a.Untold:
		e = proto.CloneOf(e)
		e.Name, e.Aliases, e.Spare = a.Name, a.Aliases, false
	}
	return e
}

// untold returns the ID of the endpoint to which a container of this host has given its name while the managers do
// not know that yet; "" if there is none.
func (f *Follower) untold(network, name string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, a := range f.attached {
		if a.Untold && a.Network == network && a.Name == name && name != "" {
			return id
		}
	}
	return ""
}

// reportContainer tells the managers which container has an endpoint from the stock.
func (f *Follower) reportContainer(ctx context.Context, id string) error {
	f.mu.Lock()
	a := f.attached[id]
	if a == nil || !a.Untold {
		f.mu.Unlock()
		return nil
	}
	update := &statev1.UpdateEndpoint{Id: id, Taken: &statev1.Taken{Name: a.Name}}
	if len(a.Aliases) > 0 {
		update.Aliases = &statev1.Aliases{Names: a.Aliases}
	}
	network := a.Network
	f.mu.Unlock()
	res, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}})
	if r, refused := errors.AsType[controlplane.Refusal](err); refused && r.Kind == statev1.Error_KIND_EXISTS && update.Taken.Name != "" {
		if other := f.cp.Tables().EndpointByName(network, update.Taken.Name); other.GetLeaseEnd() != nil {
			return err // an attempt that nobody goes on with
		}
		f.log.Warn("registered an endpoint without its name, which another endpoint has", "name", update.Taken.Name, "endpoint", id)
		update.Taken.Name = ""
		res, err = f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}})
	}
	if err != nil {
		return err // if the managers do not know it any more, the follower learns of that and claims it again
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.attached[id] != a {
		return nil
	}
	a.Untold, a.Confirmed = false, true
	a.know(res.Endpoint)
	return f.save()
}

// keepStock requests the addresses that this host needs for its stock, and gives back those that it does not need.
func (f *Follower) keepStock(ctx context.Context) {
	self, _ := f.cp.Self()
	t := f.cp.Tables()
	if self == "" || t.Rules() < spareRules {
		return
	}
	missing, back := f.stockTaking(t.Endpoints("", self), t.Node(self).GetAvailability() == statev1.Availability_AVAILABILITY_DRAIN)
	if len(missing)+len(back) == 0 {
		return
	}
	if silent, err := f.silent(ctx); silent || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tidyTime)
	defer cancel()
	for _, id := range back {
		if _, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: id}}}); err != nil {
			f.log.Debug("cannot give back a spare address yet", "endpoint", id, "error", err)
		}
	}
	got := map[string]int{}
	for _, n := range missing {
		add := &statev1.AddEndpoint{Network: n.Id, Node: self, Spare: true, Ips: f.highAddress(n, self, stockQuarter)}
		if len(add.Ips) == 0 && ipv4(n).IsValid() {
			continue // the others are for people to choose
		}
		if len(add.Ips) > 0 { // a container that asks for this address gets the same MAC, which peers know already
			mac := macFor(n.Id, add.Ips[0])
			add.Mac = mac[:]
		}
		if _, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}}); err != nil {
			f.log.Debug("cannot put an address in stock yet", "network", n.Name, "error", err)
			continue
		}
		got[n.Name]++
	}
	for name, count := range got {
		f.log.Info("put addresses in stock, for containers that start while the managers have no leader", "network", name, "addresses", count)
	}
}

// stockTaking compares the endpoints of this host with what it should have in stock. It returns the network of each
// missing address, and the IDs of superfluous endpoints, which no container gets any more.
func (f *Follower) stockTaking(mine []*statev1.Endpoint, drained bool) (missing []*statev1.Network, back []string) {
	spare := map[string][]*statev1.Endpoint{} // by network
	there := map[string]bool{}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range mine {
		there[e.Id] = true
		if e.Spare && f.attached[e.Id] == nil && !f.keeps(e.Id) {
			spare[e.Network] = append(spare[e.Network], e)
		}
	}
	maps.DeleteFunc(f.stock.kept, func(id string, until time.Time) bool { return !there[id] || time.Now().After(until) })
	index := f.cp.Tables().Index()
	maps.DeleteFunc(f.stock.leaving, func(id string, a *attachment) bool { return !there[id] && index >= a.Index })
	var retired []*statev1.Endpoint
	attached := f.attachedNetworks()
	for id, n := range f.networks {
		if n.state == nil {
			continue
		}
		if attached[id] {
			n.busy = time.Now()
		}
		keep, more := roomFor(n.state, len(n.endpoints))
		want, have := stockSize, 0
		if drained || !keep || time.Since(n.busy) > portRest {
			want = 0
		}
		for _, e := range spare[id] {
			switch {
			case f.stock.leaving[e.Id] != nil:
			case have < want:
				have++
				continue
			default:
				retired = append(retired, e)
			}
			back = append(back, e.Id)
		}
		for ; more && have < want; have++ {
			missing = append(missing, n.state)
		}
	}
	if err := f.retire(retired); err != nil || f.unsaved != "" {
		return missing, nil
	}
	return missing, back
}

// roomFor says whether a network has room for what hosts have in stock there, and for more of it.
func roomFor(n *statev1.Network, endpoints int) (keep, more bool) {
	subnet := ipv4(n)
	if !subnet.IsValid() {
		return true, true
	}
	size := 1 << (32 - subnet.Bits())
	return size >= leastSubnet && endpoints < size/4*3, size >= leastSubnet && endpoints < size/2
}

// ipv4 returns the IPv4 subnet of a network, if it has one.
func ipv4(n *statev1.Network) netip.Prefix {
	for _, s := range n.Subnets {
		if p, err := netip.ParsePrefix(s); err == nil && p.Addr().Is4() {
			return p
		}
	}
	return netip.Prefix{}
}
