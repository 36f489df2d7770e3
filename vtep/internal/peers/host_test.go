//go:build e2e

package peers

import (
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// uplinks is a host with two uplinks, in one address family. The main table leads by wide, and table 5 by narrow.
type uplinks struct {
	flag                                   string // of ip
	wide, narrow, wideRouter, narrowRouter string
	length, peer                           string
}

const tunnelPort = 4800

// eachFamily runs a test on a host with two uplinks. ip runs commands that are separated by semicolons.
func eachFamily(t *testing.T, name string, test func(t *testing.T, u uplinks, ip func(commands string))) {
	for _, u := range []uplinks{
		{"-4", "192.0.2.1", "198.51.100.1", "192.0.2.254", "198.51.100.254", "/24", "203.0.113.2"},
		{"-6", "2001:db8:1::1", "2001:db8:2::1", "2001:db8:1::fe", "2001:db8:2::fe", "/64", "2001:db8:3::2"},
	} {
		t.Run(name+u.flag, func(t *testing.T) {
			linktest.Need(t, "ip")
			linktest.Enter(t)
			linktest.Setting(t, "net/ipv6/conf/default/accept_dad", "0")
			names := strings.NewReplacer("WIDE", u.wide, "NARROW", u.narrow, "GW0", u.wideRouter, "GW1", u.narrowRouter, "/N", u.length, ";", "\n")
			ip := func(commands string) {
				t.Helper()
				cmd := exec.Command("ip", u.flag, "-batch", "-")
				cmd.Stdin = strings.NewReader(names.Replace(commands))
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("ip %s: %v: %s", commands, err, out)
				}
			}
			ip(`link add name wide mtu 9000 up type veth peer name wire0 mtu 9000; link add name narrow up type veth peer name wire1
				link set wire0 up; link set wire1 up`)
			linktest.Carrier(t, "wide", "narrow")
			ip(`address add WIDE/N dev wide; address add NARROW/N dev narrow; route add default via GW0; route add default via GW1 table 5`)
			for _, a := range []string{u.wide, u.narrow} {
				linktest.Await(t, "usable address "+a, func() bool {
					r, err := link.RouteTo(netip.MustParseAddr(a))
					return err == nil && r.Device == "lo"
				})
			}
			test(t, u, ip)
		})
	}
}

// TestRoutingRules changes the rules under a Table. The path has to be that of the datagrams.
func TestRoutingRules(t *testing.T) {
	for _, tt := range []struct {
		name, change string
		device       string // "" = there is no route
		path         mtu.PathMTU
		second       bool // datagrams leave from the second address
	}{
		{"source", "rule add from WIDE table 5", "narrow", 1500, false},
		{"another source", "rule add from NARROW table 5", "wide", 9000, false},
		{"protocol", "rule add from WIDE ipproto udp table 5", "narrow", 1500, false},
		{"port", "rule add from WIDE ipproto udp dport 4800 table 5", "narrow", 1500, false},
		{"another port", "rule add dport 4789 table 5", "wide", 9000, false},
		{"port that selects the source", "rule add dport 4800 table 5", "narrow", 1500, true},
		{"device to which no socket is bound", "rule add oif wide table 5", "wide", 9000, false},
		{"MTU of the route", "route change default via GW1 table 5 mtu 1400; rule add from WIDE dport 4800 table 5", "narrow", 1400, false},
		{"no route in the main table", "route del default; rule add from WIDE table 5", "narrow", 1500, false},
		{"route for the second address only", "route del default; rule add from NARROW table 5", "narrow", 1500, true},
		{"forbidden", "rule add from WIDE prohibit; rule add from NARROW prohibit", "", 9000, false},
	} {
		eachFamily(t, tt.name, func(t *testing.T, u uplinks, ip func(string)) {
			var endpoints Endpoints
			for _, a := range []string{u.wide, u.narrow} {
				e, err := underlay.Open(underlay.Config{Local: netip.MustParseAddr(a), Port: tunnelPort, TTL: 64, Checksum: true, Receivers: 1, Sources: 1})
				linktest.Must(t, err)
				t.Cleanup(func() { e.Close() })
				endpoints = append(endpoints, e)
			}
			log := slog.New(slog.DiscardHandler)
			table, err := New(Config{
				Tables: forward.NewTables(), Port: tunnelPort, Health: health.New(log), Log: log,
				Publish: func([]netip.Addr, []underlay.Destination, []*tables.Route, []int) {},
			}, endpoints)
			linktest.Must(t, err)
			id := table.Add(netip.MustParseAddr(u.peer))
			changed, err := link.Watch(t.Context(), log)
			linktest.Must(t, err)
			ip(tt.change)
			linktest.Await(t, "notice of the change", func() bool { return len(changed) > 0 })
			table.Refresh()
			local := endpoints[0].Local
			if tt.second {
				local = endpoints[1].Local
			}
			s := table.peers[id].status
			if s.Device != tt.device || s.PathMTU != tt.path || s.Local != local || (s.Problem != "") != (tt.device == "") {
				t.Errorf("%d bytes from %v by %q (%s), want %d from %v by %q", s.PathMTU, s.Local, s.Device, s.Problem, tt.path, local, tt.device)
			}
		})
	}
}

func TestSourcesFollowRules(t *testing.T) {
	eachFamily(t, "port", func(t *testing.T, u uplinks, ip func(string)) {
		ip("rule add ipproto udp dport 4800 table 5")
		got, err := Sources([]netip.Addr{netip.MustParseAddr(u.peer)}, tunnelPort)
		if err != nil || len(got) != 1 || got[0].String() != u.narrow {
			t.Errorf("derived %v (%v), want %s", got, err, u.narrow)
		}
	})
}
