package controlplane

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// A certificate that has not been renewed is reported before it expires.
func TestCertificateNearItsEnd(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		b.join("b", a.init("a").Worker, a)
		for days, want := range map[int]string{0: "", 70: "", 85: api.WeightRisk, 95: api.WeightLoss} {
			got := b.findings(time.Now().AddDate(0, 0, days))
			if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || got[0].Check != "certificate" || got[0].Weight != want) {
				t.Errorf("after %d days it says %v", days, got)
			}
		}
	})
}

// Clock skew is measured from the managers' responses and reported when it is large.
//
//test:foreground
func TestClocks(t *testing.T) {
	const at = "192.0.2.1:7789"
	off := 5 * time.Minute
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Date", time.Now().Add(off).UTC().Format(http.TimeFormat))
	}))
	defer srv.Close()
	var k peer.Clocks
	client := &http.Client{Transport: k.Reader(at, srv.Client().Transport)}
	ask := func() map[string]peer.Skew {
		t.Helper()
		res, err := client.Get(srv.URL)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		return k.Skews(time.Now())
	}
	if got := ask(); len(got) != 1 || !strings.HasSuffix(got[at].String(), " behind") || (got[at].Ahead+off).Abs() > 10*time.Second {
		t.Errorf("the other clock is ahead: %+v", got)
	}
	off = -off
	if got := ask(); len(got) != 1 || !strings.HasSuffix(got[at].String(), " ahead of") {
		t.Errorf("the other clock is behind: %+v", got)
	}
	a := newSite(t).host()
	a.init("a")
	res, err := (&http.Client{Transport: a.member.Load().peers.Clocks.Reader(at, srv.Client().Transport)}).Get(srv.URL)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if got := a.findings(time.Now()); len(got) == 0 || got[0].Check != "clock" {
		t.Errorf("a node with that clock finds %v", got)
	}
	off = 0
	if got := ask(); len(got) != 0 {
		t.Errorf("the clocks agree: %+v", got)
	}
}

// A node returns its findings under its own name. A node that does not answer is reported.
func TestDiagnose(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		b.join("b", a.init("a").Worker, a)
		ask := func() ([]*overlaydv1.Finding, []string) {
			t.Helper()
			findings, nodes, err := a.Diagnose(a.ctx(), true)
			if err != nil {
				t.Fatal(err)
			}
			return findings, nodes
		}
		a.until("the other node", func() error {
			if len(a.Tables().Nodes()) < 2 {
				return errors.New("it is not known yet")
			}
			return nil
		})
		if got, nodes := ask(); len(got) != 1 || got[0].Check != "release_old" || len(nodes) > 0 {
			t.Errorf("nobody examines it, and it says %v, %q", got, nodes)
		}
		b.SetExaminer(func(_ context.Context, test bool) []*overlaydv1.Finding {
			if !test {
				t.Error("it is not asked to test")
			}
			return []*overlaydv1.Finding{{Check: "x", Node: "a"}}
		})
		if got, nodes := ask(); len(got) != 1 || got[0].Check != "x" || got[0].Node != "b" || len(nodes) != 1 {
			t.Errorf("it says %v, %q", got, nodes)
		}
		b.SetExaminer(func(ctx context.Context, _ bool) []*overlaydv1.Finding {
			loop.Sleep(ctx, 15*time.Second)
			return nil
		})
		if got, nodes := ask(); len(nodes) > 0 || len(got) != 1 || !strings.Contains(got[0].Remedy, "too busy") {
			t.Errorf("it is busy, and doctor says %v, %q", got, nodes)
		}
		if _, nodes, err := a.PatientReports(a.ctx(), true); err != nil || len(nodes) != 1 {
			t.Errorf("with patience, the busy node's report is missing: %q, %v", nodes, err)
		}
		// The node gets the deadline with the request, and may reach it first. Its unfinished report is no all-clear.
		got, nodes, err := a.Diagnose(lateTimer{a.ctx(), time.Now().Add(time.Second)}, true)
		if err != nil || len(nodes) > 0 || len(got) != 1 || got[0].Check != "node_silent" {
			t.Errorf("its examination is cut short, and doctor says %v, %q, %v", got, nodes, err)
		}
		b.halt()
		if got, nodes := ask(); len(got) != 1 || got[0].Check != "node_silent" || len(nodes) > 0 {
			t.Errorf("it is gone, and it says %v, %q", got, nodes)
		}
	})
}

// A node counts its firewall's drops as a loss only while they go on. So a caller that it shuts out must keep trying.
func TestDiagnoseKeepsCallingAClosedPort(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		var closed atomic.Pointer[string]
		var lastTry atomic.Pointer[time.Time]
		m, target := s.host(), s.host()
		s.control = &wire.Network{Listen: s.streams.Listen, Dial: func(ctx context.Context, address string) (net.Conn, error) {
			if at := closed.Load(); at == nil || *at != address {
				return s.streams.Dial(ctx, address)
			}
			lastTry.Store(new(time.Now()))
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		caller, token := s.host(), m.init("m").Worker
		target.join("target", token, m)
		caller.join("caller", token, m)
		m.SetReporter(func(context.Context, bool) *peerv1.DiagnoseResponse {
			return &peerv1.DiagnoseResponse{Report: new(peerv1.Report)}
		})
		target.SetExaminer(func(ctx context.Context, _ bool) []*overlaydv1.Finding {
			loop.Sleep(ctx, WatchTime(ctx))
			if age := time.Since(*lastTry.Load()); age > 2500*time.Millisecond {
				t.Errorf("the last attempt to connect was %v before the end of the watch", age)
			}
			return nil
		})
		caller.until("the other nodes", func() error {
			if len(caller.Tables().Nodes()) < 3 {
				return errors.New("they are not known yet")
			}
			return nil
		})
		closed.Store(new(target.control()))
		if _, nodes, err := caller.WatchedReports(t.Context(), 30*time.Second); err != nil || len(nodes) != 2 {
			t.Errorf("%q have answered: %v", nodes, err)
		}
		closed.Store(nil)
		time.Sleep(limit)
	})
}

// lateTimer is a context that outlasts its deadline, as on a busy host.
type lateTimer struct {
	context.Context
	deadline time.Time
}

func (c lateTimer) Deadline() (time.Time, bool) { return c.deadline, true }
