//go:build e2e

package wire

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/browsertest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

var overlayPeer = netip.MustParseAddr("10.0.0.2")

// page writes the page of a datagram, by default the latest, and returns its URL.
func (r recording) page(number ...string) string {
	r.t.Helper()
	file := filepath.Join(r.t.TempDir(), "wire.html")
	mustSay(r.t, r.wire(append(number, "--html", file)...), file)
	return "file://" + file
}

// resize types a size and returns the outcome.
func resize(b *browsertest.Browser, size int) string {
	return b.Eval(fmt.Sprintf(`{ const field = document.getElementById("size"); field.value = %d; field.dispatchEvent(new Event("change")); }
		document.getElementById("verdict").dataset.outcome`, size))
}

func TestPage(t *testing.T) {
	r := record(t, "router: {mtu: 1400, vpn: true, drop_icmp: too-big}\n"+routed, "dstport 4789")
	linktest.Must(t, r.ping(84, true))
	b := browsertest.Open(t, (*exec.Cmd).Start, r.page())
	tagged := func(class, want string) {
		t.Helper()
		if got := b.Eval(`[...document.querySelectorAll(".` + class + ` > :first-child")].map(e => e.firstChild.textContent).join(", ")`); got != want {
			t.Errorf("%s: got %q, want %q", class, got, want)
		}
	}
	next := func(words ...string) {
		t.Helper()
		b.Press("ArrowRight", 39)
		b.Shows(words...)
	}
	b.Shows("echo request", "1 of 7", "h1 vx0: 98 bytes", "These are the recorded bytes", "MTU 1400", "up to 1350: arrives")
	next("2 of 7", "134 bytes", "00 10 92")
	tagged("added", "outer IPv4, outer UDP, VXLAN")
	next("3 of 7", "148 bytes", "46 · VNI")
	tagged("added", "outer Ethernet")
	next("4 of 7", "was 64")
	tagged("changed", "0 · destination MAC, 6 · source MAC, 22 · TTL")
	if strings.Contains(b.Eval("document.body.innerText"), "not calculated") {
		t.Error("the page hides recorded checksums")
	}
	b.Looks("wire-router")
	next("5 of 7")
	next("6 of 7")
	tagged("removed", "outer Ethernet, outer IPv4, outer UDP, VXLAN")
	b.Picture("wire-unwrap")
	next("7 of 7", "h2 vx0: 98 bytes")

	resize(b, 1350)
	b.Shows("It arrives whole", "1350 bytes", "ping -M do -s 1322")
	b.Eval(`document.getElementById("slider").focus()`)
	next("Dropped silently", "4 of 7: It ends here", "1401 bytes", "loses all fragments")
	b.Size(1280, 800, false)
	b.Picture("wire-dropped")
	b.Eval(`document.getElementById("df").click()`)
	b.Shows("“fragmentation needed” is filtered", "40 00")

	b.Visit(r.page("1"))
	b.Shows("ARP request", "no inner IP packet")

	// A packet that was really lost goes on, once it is small enough.
	linktest.Must(t, r.ping(1400, false))
	linktest.Await(t, "the datagram at the router", func() bool { return len(r.latest().Way) == 2 })
	b.Visit(r.page())
	b.Shows("Dropped silently", "last seen entering the router")
	resize(b, 1000)
	b.Eval(`document.querySelector("#way .router button").click()`)
	b.Shows("The router forwards it", "was 64", "derived from the recorded ones")

	for summary, payload := range map[string][]byte{"encrypted frame": encrypted(), "malformed datagram": {8, 0, 0}} {
		r.send(payload)
		linktest.Await(t, "the datagram at h2", func() bool { return r.latest().summary() == summary && r.latest().arrived() })
		b.Visit(r.page())
		b.Shows(summary, "no inner IP packet")
		for step := 2; step <= 7; step++ {
			next(fmt.Sprintf("%d of 7", step))
		}
	}
	b.Faultless()
}

// TestPageTellsTheTruth asks the page about sizes, and then sends them through the lab.
func TestPageTellsTheTruth(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "nft")
	b := browsertest.Open(t, (*exec.Cmd).Start, "about:blank")
	const narrowUplink = "hosts: [{name: h1, underlay: [192.0.2.1/24], mtu: 1400}, {name: h2, underlay: [198.51.100.1/24]}]\n"
	const (
		switched  = "topology: bridged\nhosts: [{name: h1, underlay: [192.0.2.1/24]}, {name: h2, underlay: [192.0.2.2/24]}]\n"
		narrowNAT = "ip route add 192.0.2.2 dev br0 mtu lock 1300; "
		netfilter = "/proc/sys/net/bridge/bridge-nf-call-iptables"
	)
	dropICMP := func(kind string) string {
		return "nft 'add table ip own; add chain ip own out { type filter hook output priority 0; }; add rule ip own out icmp type " + kind + " drop'"
	}
	type lab struct {
		name, underlay, options, onRouter string
		fits                              int
		beyond                            string
	}
	labs := []lab{
		{name: "wide", underlay: routed, fits: 1450, beyond: "refused"},
		{name: "direct", underlay: "topology: direct\nhosts: [{name: h1, underlay: [192.0.2.1/24]}, {name: h2, underlay: [192.0.2.2/24]}]\n", fits: 1450, beyond: "refused"},
		{name: "narrow", underlay: "router: {mtu: 1400, drop_icmp: too-big}\n" + routed, fits: 1350, beyond: "fragmented"},
		{name: "VPN", underlay: "router: {mtu: 1400, vpn: true}\n" + routed, fits: 1350, beyond: "silent"},
		{name: "DF", underlay: "router: {mtu: 1400, vpn: true}\n" + routed, options: "df set", fits: 1350, beyond: "reported"},
		{name: "DF, no ICMP", underlay: "router: {mtu: 1400, drop_icmp: too-big}\n" + routed, options: "df set", fits: 1350, beyond: "silent"},
		{name: "filter removed", underlay: "router: {mtu: 1400, drop_icmp: too-big}\n" + routed, options: "df set", onRouter: "nft flush ruleset", fits: 1350, beyond: "reported"},
		{name: "IPv6", underlay: "router: {mtu: 1400}\n" + routed6, fits: 1330, beyond: "reported"},
		{name: "narrow uplink", underlay: narrowUplink, fits: 1350, beyond: "fragmented"},
		{name: "NAT", underlay: floating, onRouter: narrowNAT + dropICMP("echo-reply"), options: "df set", fits: 1250, beyond: "reported"},
		{name: "own filter", underlay: floating, onRouter: narrowNAT + dropICMP("destination-unreachable"), options: "df set", fits: 1250, beyond: "silent"},
		{name: "narrow IPv6 uplink", underlay: routed6, fits: 1430, beyond: "reported"},
		{name: "switch", underlay: switched, onRouter: "echo 0 >" + netfilter + "; ip link set h2 mtu 1400", fits: 1354, beyond: "silent"},
	}
	if _, err := os.Stat(netfilter); err == nil {
		labs = append(labs, lab{name: "switch with netfilter", underlay: switched, onRouter: "echo 1 >" + netfilter + "; ip link set h2 mtu 1400", fits: 1350, beyond: "fragmented"})
	}
	for _, c := range labs {
		t.Log(c.name)
		r := record(t, c.underlay, "dstport 4789 "+c.options)
		if c.onRouter != "" {
			r.sh(r.Lab.Router(), c.onRouter)
		}
		linktest.Must(t, r.ping(84, true))
		b.Visit(r.page())
		if got := resize(b, c.fits); got != "arrives" {
			t.Errorf("%s: the page says %q of %d bytes", c.name, got, c.fits)
		}
		if got := resize(b, c.fits+1); got != c.beyond {
			t.Errorf("%s: the page says %q of %d bytes, want %q", c.name, got, c.fits+1, c.beyond)
		}

		linktest.Must(t, r.ping(c.fits, true))
		if len(r.latest().last().Sizes) != 1 {
			t.Errorf("%s: %d bytes arrive in fragments", c.name, c.fits)
		}
		err := r.ping(c.fits+1, c.beyond == "fragmented")
		learned := func() bool {
			p, err := survey(t.Context(), r.Lab, r.latest())
			linktest.Must(t, err)
			var inner int
			linktest.Must(t, r.Lab.Host("h1").Do(func() error { inner = routeMTU(overlayPeer); return nil }))
			return p.Sender.RouteMTU < p.Sender.UplinkMTU || inner == c.fits
		}
		switch c.beyond {
		case "refused":
			if err == nil {
				t.Errorf("%s: the inner interface took %d bytes", c.name, c.fits+1)
			}
		case "fragmented":
			b.Eval(`document.querySelector("#way .receive-uplink button").click()`)
			for i, size := range r.latest().last().Sizes {
				b.Shows(fmt.Sprintf("fragment %d: %d bytes", i+1, size))
			}
		case "reported":
			linktest.Await(t, c.name+": the ICMP error", learned)
		case "silent":
			if err != nil || learned() || r.latest().arrived() {
				t.Errorf("%s: the loss was not silent: %v\n%s", c.name, err, r.wire())
			}
		}
	}
	b.Faultless()
}
