package peers

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

var (
	here, there, second = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.22")
	other               = netip.MustParseAddr("192.0.2.3")

	blue = Network{Name: "blue", Device: "tap0", Sandbox: true}
)

// enterHost moves the test to a namespace whose eth0 has an MTU of 1500.
func enterHost(t *testing.T) {
	t.Helper()
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0", MTU: 1500}, PeerName: "wire"}))
	linktest.Must(t, link.SetUp("eth0"), link.SetUp("wire"), link.AddAddress("eth0", netip.PrefixFrom(here, 24)))
	linktest.Carrier(t, "eth0")
	linktest.Must(t, netlink.NeighSet(&netlink.Neigh{
		LinkIndex: linktest.Device(t, "eth0").Attrs().Index, State: netlink.NUD_PERMANENT, IP: there.AsSlice(), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 2},
	}))
}

func openEndpoint(t *testing.T) *underlay.Endpoint {
	t.Helper()
	e, err := underlay.Open(underlay.Config{Local: here, Port: header.VXLANPort, TTL: 64, Checksum: true, Receivers: 1, Sources: 1})
	linktest.Must(t, err)
	t.Cleanup(func() { e.Close() })
	return e
}

// rig is a Table whose prober does not run. The test reports results in its place.
type rig struct {
	*Table
	t   *testing.T
	now time.Time
}

// newRig returns a Table that has read a file with this text, unless that is "".
func newRig(t *testing.T, saved string) *rig {
	t.Helper()
	enterHost(t)
	return openRig(t, saved)
}

// openRig is newRig in the current namespace.
func openRig(t *testing.T, saved string) *rig {
	t.Helper()
	file, log := filepath.Join(t.TempDir(), "paths.json"), slog.New(slog.DiscardHandler)
	if saved != "" {
		linktest.Must(t, os.WriteFile(file, []byte(saved), 0o600))
	}
	now := time.Now()
	table, err := New(Config{
		Tables: forward.NewTables(), Start: now, Probes: &pathmtu.Config{}, File: file, Health: health.New(log), Log: log,
		Publish: func([]netip.Addr, []underlay.Destination, []*tables.Route, []int) {},
	}, Endpoints{openEndpoint(t)})
	linktest.Must(t, err)
	return &rig{table, t, now}
}

// report passes a result of the prober, and lets the grace period end.
func (r *rig) report(c pathmtu.Choice) {
	r.probes.latest.Store(c.Peer, c)
	r.applyResults(r.now)
	r.now = r.now.Add(searchGrace)
	r.applyResults(r.now)
}

func (r *rig) setNode(name netip.Addr, candidates ...netip.Addr) {
	r.RefreshNodes(r.SetNodes(Node{Address: name, Candidates: candidates})...)
}

// want checks where datagrams to the first peer go, their size, and the MTU of blue.
func (r *rig) want(step string, remote netip.Addr, path mtu.PathMTU, overlay mtu.OverlayMTU) {
	r.t.Helper()
	at := r.cfg.Tables.VTEP(0)
	if m, err := r.MTU("blue"); err != nil || m != overlay || at.Addr != remote || at.Path != path {
		r.t.Errorf("%s: %d bytes to %v and an MTU of %d (%v), want %d to %v and %d", step, at.Path, at.Addr, m, err, path, remote, overlay)
	}
}

func (r *rig) resizedNetworks() (names []string) {
	r.Resize(func(name string) bool { names = append(names, name); return true })
	return names
}

func proof(remote netip.Addr, path mtu.PathMTU) pathmtu.Choice {
	return pathmtu.Choice{Peer: there, Remote: remote, Local: here, Underlay: 1500, Path: path, Settled: true, State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe}
}

func unanswered(settled bool) pathmtu.Choice {
	return pathmtu.Choice{Peer: there, Remote: there, Local: here, Underlay: 1500, Path: 1500, Settled: settled}
}

func saved(remote, local netip.Addr, path int) string {
	return fmt.Sprintf(`{"%v":{"remote":"%v","local":"%v","mtu":%d}}`, there, remote, local, path)
}

// Interfaces follow only finished searches. Datagrams have the proven size at once.
func TestWhatInterfacesFit(t *testing.T) {
	r := newRig(t, "")
	r.SetMembers(blue, []netip.Addr{there})
	for _, c := range []struct {
		step       string
		choice     *pathmtu.Choice
		fits, path mtu.PathMTU
	}{
		{"nothing is known", nil, 1500, 1500},
		{"searched, less so far", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1280}, 1500, 1280},
		{"settled", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1400, Settled: true}, 1400, 1400},
		{"narrower, and searched", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1290}, 1400, 1290},
		{"wider, and searched", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1450}, 1400, 1450},
		{"asked anew, from elsewhere", &pathmtu.Choice{State: pathmtu.StateUnanswered, Path: 1500}, 1400, 1500},
		{"settled on more", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1450, Settled: true}, 1450, 1450},
		{"beyond the route", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1600, Settled: true}, 1500, 1500},
		{"settled on less", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1337, Settled: true}, 1337, 1337},
		{"lost", &pathmtu.Choice{State: pathmtu.StateLost, Learned: pathmtu.LearnedProbe, Path: 1337, Settled: true}, 1337, 1337},
		{"less again", &pathmtu.Choice{State: pathmtu.StateReachable, Learned: pathmtu.LearnedProbe, Path: 1337, Settled: true}, 1337, 1337},
		{"nobody answers any more from here", &pathmtu.Choice{State: pathmtu.StateUnanswered, Path: 1500, Settled: true}, 1500, 1500},
	} {
		if c.choice != nil {
			c.choice.Peer, c.choice.Remote = there, there
			r.report(*c.choice)
		}
		if r.want(c.step, there, c.path, mtu.OverlayMTU(c.fits-50)); r.Peers()[0].PathMTU != c.path {
			t.Errorf("%s: status %+v", c.step, r.Peers())
		}
	}
}

// The path from before a restart holds until a search has finished, whatever the prober reports meanwhile.
func TestRestoredPath(t *testing.T) {
	for _, found := range []mtu.PathMTU{1300, 1400, 1500} {
		t.Run(fmt.Sprint(found), func(t *testing.T) {
			r := newRig(t, saved(there, here, 1400))
			r.SetMembers(blue, []netip.Addr{there})
			r.want("at the start", there, 1400, 1350)
			r.report(unanswered(false))
			r.want("before the first answer", there, 1400, 1350)
			r.report(unanswered(true))
			for range 3 {
				r.now = r.now.Add(time.Hour)
				r.Check(r.now)
			}
			r.want("while the peer is down", there, 1400, 1350)
			searching := proof(there, 1280)
			searching.Settled = false
			r.report(searching)
			r.want("during the search", there, 1400, 1350)
			r.report(proof(there, found))
			r.want("after the search", there, found, mtu.OverlayMTU(found-50))
		})
	}
}

func TestFileThatDoesNotApply(t *testing.T) {
	for name, text := range map[string]string{
		"another remote address": saved(second, here, 1400),
		"another local address":  saved(there, second, 1400),
		"too small":              saved(there, here, 60),
		"beyond the route":       saved(there, here, 9000),
		"cut short":              saved(there, here, 1400)[:50],
		"zeros":                  "\x00\x00\x00",
		"null":                   "null",
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, text)
			r.SetMembers(blue, []netip.Addr{there})
			r.want("at the start", there, 1500, 1450)
			r.report(proof(there, 1400))
			r.want("after the search", there, 1400, 1350)
		})
	}
}

// A node with several addresses is reached at the one from before the restart, unless another one wins.
func TestRestoredAddress(t *testing.T) {
	r := newRig(t, saved(second, here, 1400))
	r.setNode(there, there, second)
	r.SetMembers(blue, []netip.Addr{there})
	r.report(unanswered(false))
	r.want("at the start", second, 1400, 1350)
	r.probes.latest.Store(there, proof(there, 1500))
	if wait, _ := r.applyResults(r.now); wait != searchGrace {
		t.Errorf("the result is held for %v", wait)
	}
	r.want("the first address answers first", second, 1400, 1350)
	r.applyResults(r.now.Add(searchGrace))
	r.want("it has won", there, 1500, 1450)
}

// A network without peers starts with the restored paths to other nodes.
func TestRestoredPathWithoutMembers(t *testing.T) {
	r := newRig(t, saved(there, here, 1400))
	r.setNode(there, there)
	r.SetMembers(blue, nil)
	if m, _ := r.MTU("blue"); m != 1350 {
		t.Errorf("MTU %d", m)
	}
	r.resizedNetworks()
	r.setNode(there)
	if m, _ := r.MTU("blue"); m != 1450 || !slices.Equal(r.resizedNetworks(), []string{"blue"}) {
		t.Errorf("MTU %d without the node", m)
	}
}

func TestRestoredPathsExpire(t *testing.T) {
	t.Run("the peer is gone", func(t *testing.T) {
		r := newRig(t, saved(there, here, 1400))
		if r.Check(r.now.Add(restoreFor / 2)); len(r.records()) != 1 {
			t.Error("the path went before the networks could come")
		}
		if r.Check(r.now.Add(restoreFor)); len(r.records()) != 0 {
			t.Error("the path stays")
		}
	})
	t.Run("the peer runs without probes", func(t *testing.T) {
		r := newRig(t, saved(there, here, 1400))
		ids := r.SetMembers(blue, []netip.Addr{there})
		r.report(unanswered(true))
		r.cfg.Tables.CountArrived(&forward.Fate{VTEP: ids[0], Net: &forward.Network{Counters: new(forward.Counters)}}, forward.Pair{}, 1, 100, 1)
		r.Check(r.now.Add(time.Hour))
		r.want("just heard", there, 1400, 1350)
		r.Check(r.now.Add(time.Hour + restoreFor))
		r.want("heard for a while", there, 1500, 1450)
	})
}

// A new path MTU resizes only the networks of that peer. A failed one comes again.
func TestResize(t *testing.T) {
	r := newRig(t, "")
	r.SetMembers(blue, []netip.Addr{other, there})
	r.SetMembers(Network{Name: "red", Sandbox: true}, []netip.Addr{other})
	r.SetMembers(Network{Name: "gone", Sandbox: true}, []netip.Addr{there})
	r.RemoveNetwork("gone")
	if r.Refresh(); len(r.resizedNetworks()) != 0 {
		t.Error("networks are resized without a change")
	}
	r.report(proof(there, 1400))
	r.Resize(func(string) bool { return false })
	if got := r.resizedNetworks(); !slices.Equal(got, []string{"blue"}) || len(r.resizedNetworks()) != 0 {
		t.Errorf("resized %v", got)
	}
}

// The fast path sends only between the addresses whose route was looked up.
func TestBypassIsThatOfThePeer(t *testing.T) {
	b, e := bypass{direct: &tables.Route{Local: here, Peer: there}}, &underlay.Endpoint{Local: here}
	for name, c := range map[string]struct {
		bypass bypass
		from   *underlay.Endpoint
		to     netip.Addr
		want   bool
	}{
		"as looked up":     {b, e, there, true},
		"another peer":     {b, e, other, false},
		"another endpoint": {b, &underlay.Endpoint{Local: other}, there, false},
		"no endpoint":      {b, nil, there, false},
		"another VTEP":     {bypass{}, e, there, false},
	} {
		if got := c.bypass.between(c.from, destination{remote: c.to}, nil); (got != nil) != c.want {
			t.Errorf("%s: route %+v", name, got)
		}
	}
}

// A result for a peer that is not probed any more is dropped.
func TestResultsThatComeTooLate(t *testing.T) {
	r := newRig(t, "")
	r.setNode(other, other)
	r.report(pathmtu.Choice{Peer: other, Remote: other})
	r.report(proof(there, 1400))
	if _, ok := r.probes.choice(other); !ok || len(r.probes.byName) != 1 || len(r.proven) != 0 {
		t.Errorf("probed %+v, proven %+v", r.probes.byName, r.proven)
	}
}

// A probe for which there is no room is a lost probe, and not one that the host cannot send.
func TestProbesLostForWantOfRoom(t *testing.T) {
	for name, c := range map[string]struct {
		limit uint32
		want  unix.Errno
	}{
		"in the device's queue": {20_000, unix.ENOBUFS}, "in the socket's buffer": {1 << 30, unix.EAGAIN},
	} {
		t.Run(name, func(t *testing.T) {
			enterHost(t)
			linktest.Must(t, netlink.QdiscReplace(&netlink.Tbf{
				QdiscAttrs: netlink.QdiscAttrs{LinkIndex: linktest.Device(t, "eth0").Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT},
				Rate:       10_000, Limit: c.limit, Buffer: netlink.Xmittime(10_000, 2000),
			}))
			e := openEndpoint(t)
			var err error
			send := (&host{endpoints: Endpoints{e}}).sender((*underlay.Endpoint).Send)
			payload := make([]byte, 1472)
			for range 100000 {
				if err = e.Send(there, payload); err != nil {
					break
				}
			}
			if !errors.Is(err, c.want) {
				t.Fatalf("%v, want %v", err, c.want)
			}
			if err := send(here, there, payload); err != nil {
				t.Errorf("no room: %v", err)
			}
			if err := send(here, there, make([]byte, 1473)); !errors.Is(err, pathmtu.ErrTooLarge) && !errors.Is(err, unix.EMSGSIZE) {
				t.Errorf("too large: %v", err)
			}
			if err := send(there, here, payload); err == nil {
				t.Error("from an address that is not there")
			}
		})
	}
}
