package trace

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

var (
	toDB      = flowOf(header.ProtoTCP, "10.244.1.2:40000", "10.244.1.3:80")
	toService = flowOf(header.ProtoTCP, "10.244.1.2:40000", "10.96.0.1:80")
	toDNS     = flowOf(header.ProtoUDP, "10.244.1.2:40000", "10.244.1.3:53")
	toSyslog  = flowOf(header.ProtoUDP, "10.244.1.2:40000", "10.244.1.3:514")
	toProxy   = flowOf(header.ProtoUDP, "10.244.1.2:40000", "192.0.2.1:53")
	fromProxy = flowOf(header.ProtoUDP, "10.244.1.1:50000", "10.244.1.3:53")
	inbound   = flowOf(header.ProtoTCP, "10.244.2.2:40000", "10.244.1.3:80")
)

func replyTo(f Flow) packet { return packet{Flow: f.reverse(), kind: answering} }

func delivered(w *site) { w.between(packet{Flow: w.flow}, w.web, w.db) }

// refusedBy lets another host send an ICMP error.
func refusedBy(sender string, icmpType, code uint8) func(*site) {
	return func(w *site) {
		w.out()
		from := flowOf(header.ProtoICMP, sender+":0", "10.244.1.2:0")
		w.pass(packet{Flow: from, kind: reporting, complaint: rawip.ComplaintOf(header.ProtoICMP, icmpType, code), quoted: &packet{Flow: w.flow}}, nil, w.uplink)
	}
}

// served lets db answer a client elsewhere. The reply leaves in a tunnel, if that is valid.
func served(tunnel Flow) func(*site) {
	return func(w *site) {
		w.origin = nil
		w.pass(packet{Flow: inbound, outer: tunnels[0].reverse()}, nil, w.uplink)
		w.pass(packet{Flow: inbound}, w.db.peer, w.db)
		w.pass(replyTo(inbound), w.db, w.db.peer)
		w.pass(packet{Flow: inbound.reverse(), kind: answering, outer: tunnel}, w.uplink)
	}
}

// proxied lets a program of the host pass the client's query to db.
func proxied(w *site) {
	w.pass(packet{Flow: toProxy, query: true, token: 1}, w.web, w.web.peer, nil, w.bridge)
	w.pass(packet{Flow: fromProxy, query: true, token: 2}, w.db.peer, w.db)
}

var fates = map[string]struct {
	flow   Flow
	happen func(*site)
	want   string // the outcome, check and place of the last step
	words  string
}{
	"a reply": {toDB, func(w *site) { delivered(w); w.socket.answered = true }, "passes send container web", "got its reply"},
	"a second attempt": {toDB, func(w *site) {
		delivered(w)
		delivered(w)
		w.socket.answered = true
	}, "passes send container web", "has to repeat it"},
	"the ACK is dropped": {toDB, func(w *site) {
		delivered(w)
		w.between(packet{Flow: toDB, kind: following}, w.web, w.db)
		w.drop(w.db.place, toDB, "TC_INGRESS")
		w.drops[0].TCPFlags, w.socket.answered = header.TCPAck, true
	}, "drops handshake container db", "TC_INGRESS"},
	"the socket fails": {toDB, func(w *site) { w.socket.failed = unix.EPERM }, "drops send container web", "cannot send"},
	"a drop": {toDB, func(w *site) {
		delivered(w)
		w.drop(w.db.place, toDB, "TC_INGRESS")
	}, "drops tc container db", "tc filter"},
	"a dropped reply": {toDB, func(w *site) {
		delivered(w)
		w.pass(replyTo(toDB), w.db, w.db.peer)
		w.drop(w.host, toDB.reverse(), "TC_INGRESS")
	}, "drops tc this host", "drops the reply"},
	"a repeated SYN, because the reply is not sent": {toDB, func(w *site) {
		delivered(w)
		delivered(w)
		w.drop(w.db.place, toDB, "NOT_SPECIFIED")
		w.drops[0].Function = "tcp_v4_rcv"
		w.drop(w.db.place, toDB.reverse(), "TC_EGRESS")
	}, "drops tc container db", "drops the reply"},
	"a reset": {toDB, func(w *site) {
		delivered(w)
		w.between(packet{Flow: toDB.reverse(), kind: resetting}, w.db, w.web)
	}, "drops listen container db", "reset"},
	"a datagram, and no socket is known": {toSyslog, delivered, "unknown send container db", "not seen after"},
	"a datagram's reply is dropped": {toSyslog, func(w *site) {
		delivered(w)
		w.between(packet{Flow: toSyslog.reverse(), token: 1}, w.db, w.web)
		w.drop(w.web.place, toSyslog.reverse(), "TC_INGRESS")
	}, "drops tc container web", "drops the reply"},
	"a loop": {web, func(w *site) {
		w.pass(packet{Flow: web, ttl: 9}, w.web, w.web.peer, w.uplink)
		w.pass(packet{Flow: web, ttl: 7}, w.uplink)
	}, "drops route this host", "loop"},
	"the reply bypasses NAT": {toService, func(w *site) {
		w.pass(packet{Flow: toService}, w.web, w.web.peer)
		w.pass(packet{Flow: toDB}, w.db.peer, w.db)
		w.between(replyTo(toDB), w.db, w.web)
	}, "drops nat this host", "br_netfilter"},
	"the reply is diverted": {toDB, func(w *site) {
		delivered(w)
		w.pass(replyTo(toDB), w.db, w.db.peer, w.uplink)
	}, "drops route this host", "away from the client"},

	"a reply from another address": {toProxy, func(w *site) {
		proxied(w)
		w.pass(packet{Flow: fromProxy.reverse(), token: 3}, w.db, w.db.peer, nil, w.bridge)
		w.pass(packet{Flow: flowOf(header.ProtoUDP, "10.244.1.1:53", "10.244.1.2:40000"), token: 4}, w.web.peer, w.web)
	}, "drops nat this host", "the reply comes from 10.244.1.1:53, so the client discards it; a UDP socket"},
	"a drop behind a proxy": {toProxy, func(w *site) {
		proxied(w)
		w.drop(w.db.place, fromProxy, "TC_INGRESS")
	}, "drops tc container db", "a proxy sends it on"},
	"NAT in the client": {toService, func(w *site) {
		w.between(packet{Flow: toDB}, w.web, w.db)
		w.drop(w.db.place, toDB, "TC_INGRESS")
	}, "drops tc container db", "NAT translates the destination 10.96.0.1:80"},
	"a container balances": {toDB, func(w *site) {
		delivered(w)
		w.pass(packet{Flow: web}, w.db, w.db.peer, w.uplink)
		w.pass(replyTo(web), nil, w.uplink, w.web.peer, w.web)
	}, "drops nat container db", "masquerade such connections here"},
	"the host misses its container": {toDB, (*site).out, "drops route this host", "and not to container db"},

	"a silent server":      {toDB, delivered, "unknown listen container db", "no drop was seen"},
	"a silent name server": {toDNS, delivered, "unknown listen container db", "took the query"},
	"it vanishes":          {web, func(w *site) { w.pass(packet{Flow: web}, w.web, w.web.peer) }, "unknown send this host", "no drop"},
	"it leaves":            {web, (*site).out, "unknown path path to 10.244.2.2", "left this host intact"},
	"it enters a VPN":      {web, func(w *site) { w.uplink.Kind = "tuntap"; w.out() }, "unknown path this host", "cannot see"},
	"an overrun":           {toDB, func(w *site) { delivered(w); w.observer.overrun = true }, "unknown listen container db", "busy"},

	"a reject rule": {web, refusedBy("10.244.2.2", header.ICMPUnreachable, 3), "drops firewall that host", "reject rule"},
	"prohibited":    {web, refusedBy("10.244.2.2", header.ICMPUnreachable, 10), "drops firewall that host", "prohibited"},
	"unreachable":   {web, refusedBy("192.0.2.254", header.ICMPUnreachable, 1), "drops path that host", "no route"},
	"expired":       {web, refusedBy("192.0.2.254", header.ICMPTimeExceeded, 0), "drops path that host", "TTL"},
	"reassembly":    {web, refusedBy("10.244.2.2", header.ICMPTimeExceeded, 1), "drops path that host", "first fragment"},

	"nothing comes":    {inbound, func(w *site) { w.origin = nil }, "unknown send this host", "not seen"},
	"the reply leaves": {inbound, served(tunnels[0]), "unknown answer path to 192.0.2.2", "intact"},
	"the reply is unseen": {inbound, func(w *site) {
		w.origin, w.db.peer = nil, nil // as on a network of overlayd
		w.pass(packet{Flow: inbound}, nil, w.uplink)
		w.pass(packet{Flow: inbound, srcMAC: addr.MAC{2, 5: 1}}, nil, w.db)
		w.pass(packet{Flow: inbound.reverse(), kind: answering, dstMAC: addr.MAC{2, 5: 9}}, w.db)
	}, "unknown answer container db", "from the MAC address 02:00:00:00:00:01, and the reply goes to 02:00:00:00:00:09"},
	"outside the tunnel": {inbound, served(Flow{}), "drops route this host", "outside the tunnel"},
	"another VTEP":       {inbound, served(flowOf(header.ProtoUDP, "192.0.2.1:1", "192.0.2.9:8472")), "unknown fdb this host", "stale"},
}

// TestJudge checks what the sightings and drops of a connection amount to.
func TestJudge(t *testing.T) {
	for name, c := range fates {
		w := newSite(c.flow)
		c.happen(w)
		f := w.judge(w.socket)
		got, text := fmt.Sprint(f.End.Outcome, " ", f.End.Check, " ", f.End.Place), textOf(append(f.Path, f.End)...)
		if got != c.want || !strings.Contains(text, c.words) {
			t.Errorf("%s: %s\n%s", name, got, text)
		}
		unanswered := w.origin != nil && !w.socket.answered && expectsReply(c.flow)
		if unanswered && f.Outcome() != api.OutcomeDrops {
			t.Errorf("%s: the connection has failed, but its outcome is %s", name, f.Outcome())
		}
		checkComplete(t, name, append(f.Path, f.End)...)
		want := summary(f)
		cause.Reworded(func() {
			if got := summary(w.judge(w.socket)); got != want {
				t.Errorf("%s, reworded:\n%s\nwant\n%s", name, got, want)
			}
		})
	}
}

func TestHasSocket(t *testing.T) {
	for want, k := range map[string]*stackScene{
		"true: bound":      {route: route{local: true}, listens: true},
		"false: closed":    {route: route{local: true}},
		"false: after NAT": {listens: true},
	} {
		if got := (&scene{stack: k}).hasSocket(); !strings.HasPrefix(want, fmt.Sprint(got)) {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}

func summary(f Fate) string {
	res := &overlaydv1.ExplainResponse{Sent: true, Arrived: f.Arrived, Outcome: f.Outcome(), Steps: append(f.Path, f.End)}
	return diagnosis(res.Steps...) + verdict.Of(res, "")
}
