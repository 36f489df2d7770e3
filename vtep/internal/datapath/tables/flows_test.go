package tables

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/bpftest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// flowScene has a sender with a policy on this host, and the three programs that use the flow cache.
type flowScene struct{ *scene }

func newFlowScene(t *testing.T) flowScene {
	linktest.Enter(t)
	s := flowScene{newScene(t, Config{})}
	s.way = fromTAP
	s.programs[PortName] = s.load(s.tables.LoadPort(Outlet{VNI: vni, Relay: 7}))
	s.programs[policyName] = s.load(s.tables.LoadLeave(Outlet{VNI: vni, Relay: 7, TAP: tapDevice}))
	s.populate(false, shapes["isolated"])
	filteredBy(sender, policyDevice)(s.scene)
	s.tables.Sync()
	s.alive(false) // no gates, and fragments are forwarded
	return s
}

// sends reports whether a frame of the sender bypasses the bridge.
func (s flowScene) sends(frame []byte) bool {
	return s.runner.Run(s.programs[PortName], bpftest.Packet{Data: frame}).Verdict == bpf.Redirected
}

// accept passes a frame on as the bridge does.
func (s flowScene) accept(frame []byte) {
	s.runner.Run(s.programs[policyName], bpftest.Packet{Data: frame})
}

// receives reports whether a frame for the sender bypasses the bridge.
func (s flowScene) receives(frame []byte) bool {
	r := s.runner.Run(s.programs[ArriveName], bpftest.Packet{Data: wrapped(vteps[0], locals[false], sources[0], 0, frame)})
	if r.Verdict != bpf.Redirected || r.Mark != ownPort && r.Mark != policyDevice|markTAP {
		s.t.Fatalf("the verdict is %d, and the mark %#x", r.Verdict, r.Mark)
	}
	return r.Mark == ownPort
}

// age makes all entries older, and returns their number.
func (s flowScene) age(ticks uint32) (entries int) {
	all := map[flowKey]flow{}
	key, value := flowKey{}, flow{}
	for i := s.tables.flows.Iterate(); i.Next(&key, &value); {
		all[key] = flow{value.Tick - ticks, value.State}
	}
	for key, value := range all {
		linktest.Must(s.t, s.tables.flows.Put(key, value))
	}
	return len(all)
}

func segment(six, outgoing bool, port uint16, flags uint8) opts {
	o := opts{SrcMAC: sender, DstMAC: receiver, Src: frametest.IP4(1), Dst: frametest.IP4(2), SrcPort: port, DstPort: 80, Flags: flags}
	if six {
		o.Src, o.Dst = frametest.IP6(1), frametest.IP6(2)
	}
	if !outgoing {
		o.SrcMAC, o.DstMAC, o.Src, o.Dst, o.SrcPort, o.DstPort = o.DstMAC, o.SrcMAC, o.Dst, o.Src, o.DstPort, o.SrcPort
	}
	return o
}

// TestFlowChecks follows connections. A step is a direction, flags, and "!" if the segment has to pass the bridge, which accepts it.
// With "x" the bridge denies it. "wait" lets the time of a refresh pass.
func TestFlowChecks(t *testing.T) {
	s, port := newFlowScene(t), uint16(2000)
	const client, server = ">S! <SA! >A! ", "<S! >SA! <A! "
	for name, steps := range map[string]string{
		"a client":                        client + ">A <A <FA >A >FA! <A",
		"a server":                        server + "<A >A >FA <A <FA! >A",
		"a denied client":                 ">Sx <SA! >Ax <A!",
		"a denied peer":                   "<Sx <Ax <FAx >RA! <A! >FA! <A!",
		"a reset":                         client + "<R! >R!",
		"a port that is used again":       client + "<FA >FA! <A " + client + "<FA >FA!",
		"a SYN for an open connection":    server + "<S! >Sx",
		"a long connection":               client + "wait <A >A! >A <A wait wait <A! >A! <A! <A",
		"keepalives":                      server + "wait wait >A! <A! wait wait >A! <A! wait wait <A! >A!",
		"a refresh that is denied":        client + "wait >Ax wait <A!",
		"an end after a refresh":          client + "wait >A! >FA! <A! <FA!",
		"a connection before its entry":   "<A! >A! >A! >A <A <FA! >A! >FA! <A!",
		"a retransmitted second FIN":      server + ">FA <FA! <FA! >A",
		"data that ends the handshake":    "<S! >SA! >A! <A",
		"an outgoing segment of a flow":   client + "<FA accept >FA! <A",
		"a FIN that ends the handshake":   "<S! >SA! <FA! >A",
		"an entry that is long forgotten": client + "wait wait wait <A! <FA!",
	} {
		for six, build := range map[bool]func(opts) []byte{false: tcp4, true: tcp6} {
			port++
			for i, step := range strings.Fields(steps) {
				var flags uint8
				for letter, flag := range map[string]uint8{"S": header.TCPSyn, "A": header.TCPAck, "F": header.TCPFin, "R": header.TCPRst} {
					if strings.Contains(step, letter) {
						flags |= flag
					}
				}
				frame, bypassed := build(segment(six, step[0] == '>', port, flags)), false
				switch step[0] {
				case 'w':
					s.age(refreshTicks)
					continue
				case 'a': // as after a closed gate
					s.accept(build(segment(six, true, port, header.TCPAck)))
					continue
				case '<':
					bypassed = s.receives(frame)
				case '>':
					if bypassed = s.sends(frame); !bypassed && !strings.HasSuffix(step, "x") {
						s.accept(frame)
					}
				}
				if bypassed == strings.ContainsAny(step, "!x") {
					t.Errorf("%s, IPv6 %v: step %d of %q bypasses the bridge: %v", name, six, i+1, steps, bypassed)
				}
			}
		}
	}
}

// TestFlowKeyChecks opens one connection, and sends packets that differ from its segments in one way.
func TestFlowKeyChecks(t *testing.T) {
	s := newFlowScene(t)
	for i, f := range []struct {
		tcp, udp func(opts) []byte
		fragment func([]byte, byte, bool) []byte
		other    opts
	}{{tcp4, udp4, fragment4, opts{Dst: frametest.IP4(3)}}, {tcp6, udp6, fragment6, opts{Dst: frametest.IP6(3)}}} {
		own := segment(i == 1, true, 2000, header.TCPAck)
		with := func(edit func(*opts)) []byte { o := own; edit(&o); return f.tcp(o) }
		s.accept(f.tcp(own))
		if s.sends(f.tcp(own)); !s.sends(f.tcp(own)) {
			t.Fatal("the connection's own segment passes the bridge")
		}
		stationAt(0, stranger)(s.scene)
		s.tables.Sync()
		for name, frame := range map[string][]byte{
			"source port":      with(func(o *opts) { o.SrcPort++ }),
			"destination port": with(func(o *opts) { o.DstPort++ }),
			"destination":      with(func(o *opts) { o.Dst = f.other.Dst }),
			"MAC address":      with(func(o *opts) { o.DstMAC = stranger }),
			"protocol":         f.udp(own),
			"fragmentation":    f.fragment(f.tcp(own), 0, true),
		} {
			if s.sends(frame) {
				t.Errorf("a packet with another %s bypasses the bridge", name)
			}
		}
	}
	before := s.age(0)
	s.setPort(sender, ownPort)
	s.tables.Sync()
	s.accept(tcp4(segment(false, true, 2001, header.TCPSyn)))
	if after := s.age(0); after != before {
		t.Errorf("a container without a policy raises the entries from %d to %d", before, after)
	}
}
