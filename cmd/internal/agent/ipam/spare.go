package ipam

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Containers can start while no manager answers, because each host has spare endpoints. These have no container, and all
// replicas list them already. The managers learn later which container took one. If that container ends before then, the next
// one takes the endpoint, so a container can be recreated any number of times.

const (
	// spareVersion is the cluster version that introduced spare endpoints.
	spareVersion = 2
	// Spares is how many spare endpoints a host keeps on each network on which it has containers.
	Spares = 4
	// minSubnet is the size of the smallest IPv4 subnet that has spare endpoints.
	minSubnet = 64
	// linger is how long a host keeps its spare endpoints and gateway interface on a network after its last container there.
	// A container that is recreated then finds the same gateway.
	linger = time.Minute
	// requestTime limits the requests to the managers for the gateway interfaces, and for the spare endpoints, of one Reconcile.
	requestTime = 5 * time.Second
)

// mayUseSpares is false on a drained node, and while the managers could not be told who took a spare endpoint.
func (a *Allocator) mayUseSpares(self string) bool {
	t := a.cp.Tables()
	return t.Rules() >= spareVersion && t.Node(self).GetAvailability() != statev1.Availability_AVAILABILITY_DRAIN
}

// reserveSpare returns an endpoint of this host that a container can have at once, or nil. It prefers the endpoint of the
// container's predecessor, then a spare one, then that of another container that has ended.
func (a *Allocator) reserveSpare(add *statev1.AddEndpoint) *statev1.Endpoint {
	if !a.mayUseSpares(add.Node) {
		return nil
	}
	fitting := slices.DeleteFunc(a.cp.Tables().Endpoints(add.Network, add.Node), func(e *statev1.Endpoint) bool {
		return len(add.Mac) > 0 && !bytes.Equal(add.Mac, e.Mac) || !convert.Subset(add.Ips, e.Ips)
	})
	rank := map[string]int{}
	for _, e := range fitting {
		name := e.Name
		if r := a.table.Locate(e.Id); r != nil {
			name = r.Name
		}
		switch {
		case add.Name != "" && name == add.Name:
		case e.Spare:
			rank[e.Id] = 1
		default:
			rank[e.Id] = 2
		}
	}
	slices.SortStableFunc(fitting, func(x, y *statev1.Endpoint) int { return cmp.Compare(rank[x.Id], rank[y.Id]) })
	return a.table.Reserve(fitting)
}

// Network is a cluster network with the endpoint data that Reconcile needs.
type Network struct {
	*statev1.Network
	Endpoints int                 // the number of endpoints on all nodes
	Own       []*statev1.Endpoint // the endpoints of this node
}

// Reconcile leases the gateway interfaces and spare endpoints that this host lacks, and releases those that it no longer needs.
// networks are those on which it has endpoints.
func (a *Allocator) Reconcile(ctx context.Context, networks []Network, spares bool) {
	self, _ := a.cp.Self()
	var missing []*statev1.Network
	var surplus []string
	gateways, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	for _, n := range networks {
		records := a.table.On(n.Id)
		inUse := len(records) > 0
		recent := a.use(n.Id, inUse) <= linger
		a.reconcileGateway(gateways, n, inUse, recent)
		keep, more := roomFor(n)
		if len(records) == 1 && records[0].CNIConfig != "" {
			keep = false // a spare endpoint would lie in the block of a future host
		}
		want := 0
		if recent && keep && a.mayUseSpares(self) {
			want = Spares
		}
		vacant := a.vacantSpares(n)
		if len(vacant) > want {
			surplus = append(surplus, vacant[want:]...)
		} else if more && inUse {
			missing = append(missing, slices.Repeat([]*statev1.Network{n.Network}, want-len(vacant))...)
		}
	}
	a.forgetUnused(networks)
	if spares && len(missing)+len(surplus) > 0 {
		a.refill(ctx, self, missing, surplus)
	}
}

// vacantSpares returns the IDs of this host's spare endpoints on a network that no container has taken or reserved.
func (a *Allocator) vacantSpares(n Network) (ids []string) {
	for _, e := range n.Own {
		if e.Spare && a.table.Get(e.Id) == nil && a.table.Vacant(e) {
			ids = append(ids, e.Id)
		}
	}
	return ids
}

// use returns how long ago a network was last used, after noting whether it is used now. A network that is new to this
// process counts as just used.
func (a *Allocator) use(network string, now bool) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now || a.used[network].IsZero() {
		a.used[network] = time.Now()
	}
	return time.Since(a.used[network])
}

func (a *Allocator) forgetUnused(networks []Network) {
	a.mu.Lock()
	defer a.mu.Unlock()
	unused := maps.Clone(a.used)
	for _, n := range networks {
		delete(unused, n.Id)
	}
	for id := range unused {
		delete(a.used, id)
		a.health.Set(gatewayCheck, id, nil)
	}
}

// refill adds a spare endpoint for each element of missing, and deletes the surplus ones.
func (a *Allocator) refill(ctx context.Context, self string, missing []*statev1.Network, surplus []string) {
	if leaderless, err := a.Leaderless(ctx); leaderless || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	for _, id := range surplus {
		if err := a.Delete(ctx, id); err != nil {
			a.log.Debug("cannot give back a spare address yet", "endpoint", id, "error", err)
		}
	}
	got := map[string]int{}
	for _, n := range missing {
		if ctx.Err() != nil {
			break
		}
		add := &statev1.AddEndpoint{Network: n.Id, Node: self, Spare: true, Ips: a.highAddress(n, self, spareQuarter)}
		if len(add.Ips) == 0 && convert.IPv4Subnet(n).IsValid() {
			continue // the other addresses are for users to choose
		}
		add.Mac = MACOf(add) // a container that asks for this address gets the MAC that peers know already
		if err := a.add(ctx, add); err != nil {
			a.log.Debug("cannot reserve a spare address yet", "network", n.Name, "error", err)
			continue
		}
		got[n.Name]++
	}
	for name, count := range got {
		a.log.Info("reserved spare addresses for containers that start while the managers have no leader",
			"network", name, "addresses", count)
	}
}

// roomFor reports whether a network has room for the spare endpoints of its hosts, and for more of them.
func roomFor(n Network) (keep, more bool) {
	if n.Ingress || n.Docker.GetSwarm() != "" { // tasks get provisional endpoints instead
		return false, false
	}
	subnet := convert.IPv4Subnet(n.Network)
	if !subnet.IsValid() {
		return true, true
	}
	size := 1 << (32 - subnet.Bits())
	return size >= minSubnet && n.Endpoints < size/4*3, size >= minSubnet && n.Endpoints < size/2
}
