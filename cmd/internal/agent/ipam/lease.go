package ipam

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

const (
	// leaderTime is how long a container waits for the managers before it gets a spare endpoint.
	leaderTime = 3 * time.Second
	// recheckTime replaces leaderTime for silenceTime after the managers have not answered. A leader that is back
	// answers within it.
	recheckTime = 200 * time.Millisecond
	silenceTime = 5 * time.Second
)

// Cluster is what an Allocator needs of the control plane. *controlplane.Node implements it.
type Cluster interface {
	Self() (nodeID, clusterID string)
	Tables() *state.Replica
	Propose(context.Context, *statev1.Command) (*statev1.Result, error)
	Fresh(context.Context) error
	Sole(context.Context) error
	Alive() map[string]bool
	Yield(ctx context.Context, n *statev1.Node, network string, prefixes []netip.Prefix) error
}

// Allocator leases endpoints for this host.
type Allocator struct {
	// ReleaseEnded deletes the endpoints of this host's containers that have ended, and reports whether that has freed an address. It
	// keeps to those with an address in the prefixes, if there are any. The agent sets it.
	ReleaseEnded func(ctx context.Context, network string, prefixes []netip.Prefix) bool

	cp     Cluster
	table  *endpoint.Table
	health *health.Tracker
	log    *slog.Logger

	silence     atomic.Pointer[time.Time] // requests wait only recheckTime until this time; nil once the managers answer
	lastGateway atomic.Value              // ID of the gateway interface that was last found, which saves a scan for the next container

	renaming sync.Mutex // keeps freeName from clearing a name that a report has just set

	mu     sync.Mutex
	used   map[string]time.Time // when a network last had containers here, by its ID
	wanted map[claim]time.Time  // until when addresses are left to other hosts
}

// New returns an Allocator.
func New(cp Cluster, t *endpoint.Table, h *health.Tracker, log *slog.Logger) *Allocator {
	return &Allocator{
		ReleaseEnded: func(context.Context, string, []netip.Prefix) bool { return false },
		cp:           cp,
		table:        t,
		health:       h,
		log:          log,
		used:         map[string]time.Time{},
		wanted:       map[claim]time.Time{},
	}
}

// Leaderless reports whether the managers cannot decide now, after some seconds of waiting for them. Otherwise the replica is
// up to date. It returns an error if they reject this node, if the node is in no cluster, or if it is a clone of another host.
func (a *Allocator) Leaderless(ctx context.Context) (bool, error) {
	if err := a.cp.Sole(ctx); err != nil {
		return false, convert.APIError(err)
	}
	wait := leaderTime
	if until := a.silence.Load(); until != nil && time.Now().Before(*until) {
		wait = recheckTime
	}
	soon, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := convert.APIError(a.cp.Fresh(soon))
	if err == nil {
		a.LeaderIsBack()
	}
	if kind, _ := api.Info(err); err == nil || api.Kind(kind) != api.Unavailable || ctx.Err() != nil {
		return false, err
	}
	if wait == leaderTime {
		a.silence.Store(new(time.Now().Add(silenceTime)))
	}
	return true, nil
}

// LeaderIsBack makes Leaderless wait for its full time again.
func (a *Allocator) LeaderIsBack() { a.silence.Store(nil) }

// Unanswered reports whether the last call of Leaderless found no leader.
func (a *Allocator) Unanswered() bool { return a.silence.Load() != nil }

// Request asks for a container's endpoint.
type Request struct {
	// AddEndpoint has the network's ID and what the user configured. Lease fills in the rest.
	*statev1.AddEndpoint
	// Leaderless makes Lease use a spare endpoint if one fits.
	Leaderless bool
	// FailFast, with Leaderless, refuses a name or address that the replica shows as taken, without waiting for a leader.
	FailFast bool
	// Provisional, with Leaderless, supplies the endpoint if no spare one fits. It may be nil.
	Provisional func(*statev1.AddEndpoint) (*statev1.Endpoint, error)
}

// Lease returns an endpoint that has endpoint.LeaseTime to be attached, and warnings for the user. It also leases the
// host's gateway interface on the network.
func (a *Allocator) Lease(ctx context.Context, req Request) (e *statev1.Endpoint, warnings []string, err error) {
	req.Node, _ = a.cp.Self()
	a.use(req.Network, true)
	if req.Leaderless && !req.Router && len(req.AllowAddresses)+len(req.AllowMacs) == 0 { // other hosts must learn permissions first
		e = a.reserveSpare(req.AddEndpoint)
		if req.FailFast {
			if err := a.conflict(req.AddEndpoint, e); err != nil {
				a.table.Unreserve(e.GetId())
				return nil, nil, err
			}
		}
		if e != nil {
			e.Name, e.Aliases, e.Spare = req.Name, req.Aliases, false
			return e, []string{"the managers have no leader; " +
				"others find the endpoint by its address, and by its name when there is a leader again"}, nil
		}
		if req.Provisional != nil {
			e, err = req.Provisional(req.AddEndpoint)
			return e, nil, err
		}
	}
	req.LeaseEnd = timestamppb.New(time.Now().Add(endpoint.LeaseTime))
	res, err := a.addEndpoint(ctx, req.AddEndpoint)
	if err != nil {
		return nil, nil, convert.APIError(err)
	}
	if n := a.cp.Tables().Network(req.Network); n != nil {
		if err := a.withRoom(ctx, n.Id, func() error { return a.LeaseGateway(ctx, n) }); err != nil {
			effect := "it has no egress"
			if convert.InBridgeMode(n) {
				effect = "this host does not reach it"
			}
			warnings = []string{fmt.Sprintf("%s, since this host got no address on %s: %s",
				effect, n.Name, convert.ErrorText(convert.APIError(err)))}
		}
	}
	return res.Endpoint, warnings, nil
}

// conflict returns the error with which the managers would refuse an endpoint, going by the replica. spare may be nil.
func (a *Allocator) conflict(add *statev1.AddEndpoint, spare *statev1.Endpoint) error {
	for _, o := range a.cp.Tables().Endpoints(add.Network, "") {
		o = a.table.Local(o)
		if o == nil || o.Id == spare.GetId() {
			continue
		}
		if i := slices.IndexFunc(add.Ips, func(ip string) bool { return slices.Contains(o.Ips, ip) }); i >= 0 {
			return api.Errorf(api.Exists, fmt.Sprintf("ips[%d]", i),
				"%s belongs to endpoint %s: choose another one, or none to have one allocated", add.Ips[i], cmp.Or(o.Name, o.Id))
		}
		if add.Name != "" && o.Name == add.Name && !a.table.NameIsOutdated(o) {
			return api.Errorf(api.Exists, "name",
				"%s is the name of endpoint %s on this network: choose another one, or remove that endpoint", o.Name, o.Id)
		}
	}
	return nil
}

// MACOf returns the MAC address that a request leads to, or nil if the managers choose it.
func MACOf(add *statev1.AddEndpoint) []byte {
	if len(add.Mac) > 0 || len(add.Ips) == 0 {
		return add.Mac
	}
	return MACFor(add.Network, add.Ips[0])
}

// MACFor derives a locally administered unicast MAC address (IEEE 802, 8.4) from a chosen IP address. When the endpoint moves,
// the ARP caches of its neighbours stay valid. With another MAC address they would not reach it for half a minute or more.
func MACFor(network, ip string) []byte {
	if a, err := netip.ParseAddr(ip); err == nil {
		ip = a.String() // an address has several spellings
	}
	sum := sha256.Sum256([]byte(network + " " + ip))
	sum[0] = sum[0]&^1 | 2
	return sum[:len(addr.MAC{})]
}

// Delete asks the managers to delete an endpoint. It succeeds if the endpoint is already gone.
func (a *Allocator) Delete(ctx context.Context, id string) error {
	if e := a.cp.Tables().Endpoint(id); e.GetSpare() && a.table.Get(id) == nil {
		if err := a.table.Retire(e); err != nil {
			return err
		}
	}
	_, err := a.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: id}}})
	return err
}

func (a *Allocator) add(ctx context.Context, add *statev1.AddEndpoint) error {
	_, err := a.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
	return err
}
