package timeline

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/apitest"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

const patience = time.Minute

func at(ms int) time.Time {
	return time.Date(2026, 1, 2, 10, 0, 0, 0, time.Local).Add(time.Duration(ms) * time.Millisecond)
}

func manager(host, role string, term uint64, leader string) view {
	return view{host, running, &overlaydv1.GetLocalViewResponse{Node: host, NodeId: host, Raft: &overlaydv1.RaftView{
		Role: role, Term: term, Leader: leader, LeaderId: leader, Voters: []string{"h1", "h2", "h3"}, LastIndex: 9, CommitIndex: 8, AppliedIndex: 7,
	}}}
}

func (v view) stood(ms int) view { v.Raft.LastCandidacy = timestamppb.New(at(ms)); return v }
func (v view) since(ms int) view { v.Raft.RoleSince = timestamppb.New(at(ms)); return v }

func (v view) holds(peer, state string, ms int) view {
	v.Peers = append(v.Peers, &overlaydv1.GossipPeer{Name: peer, Id: peer, State: state, Since: timestamppb.New(at(ms))})
	return v
}

// election returns the history of a leader's crash and return, and the views while it is down. The whole election lies between two polls.
func election() (*history, []view) {
	dead := view{host: "h1", status: down}
	elected := func(state string, ms2, ms3 int) []view {
		return []view{dead,
			manager("h2", roleLeader, 3, "h2").stood(3500).since(3510).holds("h1", state, ms2),
			manager("h3", roleFollower, 3, "h2").stood(3200).since(3505).holds("h1", state, ms3)}
	}
	back := elected(stateAlive, 14300, 14400)
	back[0] = manager("h1", roleFollower, 3, "h2").holds("h2", stateAlive, 14300)
	following := func(host string) view { return manager(host, roleFollower, 2, "h1").holds("h1", stateAlive, -5000) }
	polls := []struct {
		from, to int
		views    []view
	}{
		{0, 0, []view{manager("h1", roleLeader, 2, "h1").stood(-9000).since(-8000), following("h2"), following("h3")}},
		{1000, 1100, []view{dead, following("h2"), following("h3")}},
		{3000, 4000, elected(stateSuspect, 3310, 3300)},
		{13000, 14000, elected(stateDead, 13300, 13310)},
		{14000, 15000, back},
	}
	h := new(history)
	var old []view
	for _, p := range polls {
		h.add(diff(sample{at(p.from - 1), at(p.from), old}, sample{at(p.to - 1), at(p.to), p.views}))
		old = p.views
	}
	return h, polls[3].views
}

func TestPrint(t *testing.T) {
	h, views := election()
	worker := view{"h4", running, &overlaydv1.GetLocalViewResponse{}}.holds("h1", stateDead, 0).holds("h2", stateAlive, 0).holds("\x1b", stateSuspect, 0)
	p := newPrinter(nil)
	const want = `TIME         AFTER  NODE  PART    CHANGE
10:00:00            h1    raft    leads in term 2
10:00:00   +0.00 s  h2    raft    follows h1 in term 2
10:00:00   +0.00 s  h3    raft    follows h1 in term 2

10:00:01            h1    daemon  stops; it was the leader
10:00:03   +2.20 s  h3    raft    has no leader and stands for election
10:00:03   +2.30 s  h3    gossip  suspects h1
10:00:03   +2.31 s  h2    gossip  suspects h1
10:00:03   +2.50 s  h2    raft    has no leader and stands for election
10:00:03   +2.51 s  h2    raft    leads in term 3
10:00:04   +3.00 s  h3    raft    follows h2 in term 3
10:00:13  +12.30 s  h2    gossip  declares h1 dead
10:00:13  +12.31 s  h3    gossip  declares h1 dead

10:00:14            h1    daemon  starts
10:00:14   +0.30 s  h2    gossip  hears from h1 again
10:00:14   +0.40 s  h3    gossip  hears from h1 again
10:00:15   +1.00 s  h1    raft    follows h2 in term 3

NODE  ROLE         TERM  LEADER  LOG  COMMIT  APPLIED  GOSSIP
h1    daemon down  -     -       -    -       -        -
h2    leader       3     h2      9    8       7        dead: h1
h3    follower     3     h2      9    8       7        dead: h1
h4    worker       -     -       -    -       -        dead: h1; suspect: \x1b
`
	if got := p.heading(h) + p.changes(h.Changes) + table(append(views, worker)); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

// A manager that comes back from `cluster recover` shows that it counts only itself.
func TestOnlyVoter(t *testing.T) {
	alone := manager("h1", roleFollower, 2, "")
	alone.Raft.Voters = []string{"h1"}
	for _, c := range []struct {
		old  []view
		want bool
	}{{nil, false}, {[]view{alone}, false}, {[]view{{host: "h1", status: down}}, true}} {
		changes := diff(sample{views: c.old}, sample{views: []view{alone}})
		if slices.ContainsFunc(changes, func(c change) bool { return c.Text == "is the only voter" }) != c.want {
			t.Errorf("after %v the changes are %v", c.old, changes)
		}
	}
}

func TestFacts(t *testing.T) {
	answers := func(h *history, views ...view) string {
		var out []string
		for _, f := range facts {
			if answer, err := f.answer(h, views); err == nil {
				out = append(out, f.name+"="+answer)
			}
		}
		return strings.Join(out, ", ")
	}
	h, views := election()
	for _, c := range []struct{ name, got, want string }{
		{"after an election", answers(h, views...),
			"leader=h2, term=3, voters=h1 h2 h3, followers=h3, down=h1, stopped-leader=h1, first-suspicion=h3, first-candidate=h3, first-part=raft"},
		{"with a deposed leader", answers(new(history), manager("h1", roleLeader, 2, "h1"), views[1], views[2]),
			"leader=h2, term=3, voters=h1 h2 h3, followers=h3"},
		{"without a majority", answers(new(history), views[0], views[1], manager("h3", roleCandidate, 3, "")),
			"candidates=h3, down=h1"},
	} {
		if c.got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, c.got, c.want)
		}
	}
}

func TestHistoryIsBounded(t *testing.T) {
	h := new(history)
	for i := range maxChanges + 7 {
		h.add([]change{{At: at(i), Text: fmt.Sprint(i)}})
	}
	if len(h.Changes) != maxChanges || h.Changes[0].Text != "7" || len(h.after(maxChanges)) != 7 {
		t.Errorf("%d changes from %v on", len(h.Changes), h.Changes[0])
	}
	if text := newPrinter(nil).heading(h); !strings.Contains(text, "dropped 7") {
		t.Errorf("the heading is %q", text)
	}
}

// daemon serves a view on a real socket.
type daemon struct {
	*apitest.Node
	view atomic.Pointer[overlaydv1.GetLocalViewResponse]
}

func (d *daemon) GetLocalView(context.Context, *overlaydv1.GetLocalViewRequest) (*overlaydv1.GetLocalViewResponse, error) {
	if v := d.view.Load(); v != nil {
		return v, nil
	}
	return nil, api.ErrNotMember()
}

// background runs f until stop is called or the test ends.
func background(t *testing.T, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

func serve(t *testing.T, v view) (d *daemon, s source, stop func()) {
	d = &daemon{Node: apitest.New(apitest.Content{})}
	d.view.Store(v.GetLocalViewResponse)
	sock, err := api.Listen(filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	server, err := api.NewServer(d, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return d, source{v.host, api.NewClient(sock.Path())}, background(t, func(ctx context.Context) error { return server.Serve(ctx, sock) })
}

// screen is a terminal that knows the control sequences of follow.
type screen struct {
	mu    sync.Mutex
	lines []string
}

func (s *screen) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	text, up := strings.NewReplacer(noWrap, "", wrap, "").Replace(string(p)), 0
	if _, err := fmt.Sscanf(strings.TrimPrefix(text, "\r"), eraseLines[1:], &up); err == nil {
		text = strings.TrimPrefix(text, fmt.Sprintf(eraseLines, up))
	}
	s.lines = slices.AppendSeq(s.lines[:len(s.lines)-up], strings.Lines(text))
	return len(p), nil
}

// await returns the screen when it shows all the texts.
func (s *screen) await(t *testing.T, texts ...string) (shown string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if !loop.Until(ctx, 10*time.Millisecond, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		shown = strings.Join(s.lines, "")
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(shown, text) })
	}) {
		t.Fatalf("the screen lacks one of %q:\n%s", texts, shown)
	}
	return shown
}

func TestRecordAndFollow(t *testing.T) {
	_, s1, stop1 := serve(t, manager("h1", roleLeader, 2, "h1"))
	h2, s2, _ := serve(t, manager("h2", roleFollower, 2, "h1"))
	c, dir := cluster{s1, s2}, t.TempDir()
	t.Cleanup(c.close)
	if answer, err := c.get(t.Context(), dir, facts[0], 0); err == nil {
		t.Errorf("before the recorder starts, the leader is %s", answer)
	}
	var terminal, pipe screen
	background(t, func(ctx context.Context) error { return c.record(ctx, dir) })
	background(t, func(ctx context.Context) error { return c.follow(ctx, &terminal, dir, true) })
	background(t, func(ctx context.Context) error { return c.follow(ctx, &pipe, dir, false) })
	if answer, err := c.get(t.Context(), dir, facts[0], patience); answer != "h1" {
		t.Errorf("the leader is %q: %v", answer, err)
	}
	terminal.await(t, "leads in term 2", "h2    follower")

	stop1()
	h2.view.Store(nil)
	changes := []string{"leads in term 2", "stops; it was the leader", "is in no cluster"}
	shown := terminal.await(t, append(changes, "h1    daemon down", "h2    not a member")...)
	for _, text := range append(changes, "CHANGE", "ROLE") {
		if strings.Count(shown, text) != 1 {
			t.Errorf("%q is not on the screen exactly once:\n%s", text, shown)
		}
	}
	if shown := pipe.await(t, changes...); strings.Contains(shown, "ROLE") {
		t.Errorf("a pipe gets the table:\n%s", shown)
	}
}
