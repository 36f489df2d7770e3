package split

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// reportPath returns a manager's report to a member.
	reportPath = "/overlayd/split"
	// hintPath asks a manager to check the caller. It needs no certificate, because each side may have removed the other.
	hintPath = "/overlayd/split-hint"
	// maxHints limits the callers of hintPath that one round checks.
	maxHints = 16

	checkEvery = 30 * time.Second
	// confirmAfter is the time until a new result is checked again. A node is briefly missing during a restore.
	confirmAfter = 3 * time.Second
	// holdTime keeps the finding during an election or a restart on either side.
	holdTime = time.Minute
)

var twoLeaders = &health.Check{
	Name: "cluster_split", Loss: true, Level: slog.LevelError, Once: true,
	Message:  "the cluster has split in two, each side with its own leader; `overlayctl cluster status` shows the way back",
	Resolved: "no second leader answers any more",
	Effect:   "the sides may give one address to two containers, and workers follow either side",
	Remedy: "keep one side, usually the one that was not recovered or restored; the other side's changes are lost. " +
		"Run `overlayctl leave --destroy-cluster` on the other side's managers, and on nodes that only it lists; " +
		"that ends only their side. " +
		"On the side that you keep, run `overlayctl node rm --force` for those that it still lists. " +
		"Then run `overlayctl join` on them, and attach their containers again",
}

// report is what a manager knows of the other side. It is empty if there is none.
type report struct {
	Problem string         `json:"problem,omitempty"`
	Rivals  []peer.Manager `json:"rivals,omitempty"`
}

// rival is a manager that follows another leader than this one.
type rival struct {
	address string
	seen    time.Time
}

// Detector maintains the finding. A manager checks the other managers, and a worker repeats a manager's report.
type Detector struct {
	manager *manager.Manager
	peers   *peer.Client
	hints   chan netip.Addr
	report  atomic.Pointer[report]
	rivals  map[string]rival // by node ID; belongs to Run
}

// New returns a Detector that reports to the health tracker of m.
func New(m *manager.Manager) *Detector {
	d := &Detector{manager: m, peers: m.Peers, hints: make(chan netip.Addr, maxHints), rivals: map[string]rival{}}
	d.report.Store(new(report))
	return d
}

// Register adds the Detector's paths to the control port.
func (d *Detector) Register(mux *http.ServeMux) {
	mux.Handle(d.peers.ForMembers("GET "+reportPath, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		peer.WriteJSON(w, d.report.Load())
	})))
	mux.HandleFunc("GET "+hintPath, func(w http.ResponseWriter, r *http.Request) {
		if from, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
			select {
			case d.hints <- from.Addr().Unmap():
			default: // the caller repeats it
			}
		}
		peer.WriteJSON(w, struct{}{})
	})
}

// Split reports whether the finding is raised.
func (d *Detector) Split() bool { return d.manager.Health.Text(twoLeaders, "") != "" }

// Run checks periodically until ctx ends.
func (d *Detector) Run(ctx context.Context) {
	var worker follower
	for d.peers.AwaitPoll(ctx, nil, loop.Jitter(checkEvery), d.restingPoll()) {
		own := new(report)
		if s := d.manager.Working(); s != nil {
			d.update(ctx, s)
			own = d.describe(s)
			d.set(own.Problem)
		} else {
			d.set(worker.update(ctx, d.peers, d.manager.Replica))
		}
		d.report.Store(own)
	}
}

// restingPoll does not put off a check that may end the finding.
func (d *Detector) restingPoll() time.Duration {
	if d.Split() {
		return 0
	}
	return peer.RestingPoll
}

func (d *Detector) set(problem string) { d.manager.Health.SetText(twoLeaders, "", problem) }

// askReport returns an empty report if the manager is down, or has an older release.
func askReport(ctx context.Context, to peer.Target) (r report) {
	_ = to(ctx, func(ctx context.Context, c peer.Conn) error {
		return peer.Unavailable(c.GetJSON(ctx, reportPath, peer.MaxRequest, &r)) // so AnyManager tries the next
	})
	return r
}

// update runs one round on a manager.
func (d *Detector) update(ctx context.Context, s *manager.Server) {
	found := d.check(ctx, s, d.suspects(ctx, s))
	if slices.ContainsFunc(found, func(m peer.Manager) bool { return d.rivals[m.ID].seen.IsZero() }) {
		loop.Sleep(ctx, confirmAfter)
		found = d.check(ctx, s, found)
	}
	for _, m := range found {
		d.rivals[m.ID] = rival{m.Address, time.Now()}
		s.Fence.Exclude(m.ID)
	}
	maps.DeleteFunc(d.rivals, func(_ string, r rival) bool { return time.Since(r.seen) > holdTime })
}

func (d *Detector) describe(s *manager.Server) *report {
	r := new(report)
	if len(d.rivals) == 0 {
		return r
	}
	name := func(id, address string) string {
		return cmp.Or(s.Store.Node(id).GetName(), id) + " at " + address
	}
	var ours, theirs []string
	for _, x := range s.Raft.Servers() {
		if x.Voter && d.rivals[x.ID].seen.IsZero() {
			ours = append(ours, name(x.ID, x.Address))
		}
	}
	for id, x := range d.rivals {
		theirs, r.Rivals = append(theirs, name(id, x.address)), append(r.Rivals, peer.Manager{ID: id, Address: x.address})
	}
	slices.Sort(ours)
	slices.Sort(theirs)
	r.Problem = fmt.Sprintf("the cluster has two leaders, "+
		"as after `overlayctl cluster recover` or `overlayctl restore` while other managers were alive: "+
		"one side is managed by %s; the other by %s; "+
		"the managers of one side must run `overlayctl leave --destroy-cluster` and join the other",
		strings.Join(ours, ", "), strings.Join(theirs, ", "))
	return r
}
