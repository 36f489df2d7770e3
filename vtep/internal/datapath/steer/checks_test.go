//test:norace

package steer

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/bpftest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// These tables have a row for each check of the programs. TestEveryJumpIsTested in package bpf finds checks without one.

var (
	peer4, peer6 = netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("2001:db8::7")
	pairs        = [][2]netip.Addr{{here4, peer4}, {here6, peer6}}
)

// history is a value of Port.sources, or the ages of its times. The unit is the jiffy.
type history struct{ Own, Bulk, Ticks int64 }

type sourceKey struct {
	Addr [addressLen]byte
	Port [4]byte
}

func keyOf(from netip.AddrPort) sourceKey {
	return sourceKey{addressKey(from.Addr()), [4]byte{byte(from.Port() >> 8), byte(from.Port())}}
}

// rig is a Port whose maps a test reads and writes.
type rig struct {
	*Port
	t     *testing.T
	clock *ebpf.Program
	now   int64 // in jiffies
}

func newRig(t *testing.T) *rig {
	enter(t)
	b := new(bpf.Program) // it writes the time over the packet
	b.Add(asm.Mov.Reg(bpf.Ctx, asm.R1), asm.FnJiffies64.Call())
	b.Put(-8, asm.R0, asm.DWord)
	b.Write(-8, 8, "end")
	b.At("end")
	b.Return(bpf.Next)
	return &rig{Port: newPort(t), t: t, clock: bpftest.Load(t, b, "clock")}
}

// jiffies reads the clock of the programs.
func (r *rig) jiffies() int64 {
	_, out, err := r.clock.Test(make([]byte, 64))
	linktest.Must(r.t, err)
	return int64(binary.NativeEndian.Uint64(out))
}

// inOneTick calls f with an empty cache, and again if the clock has ticked meanwhile. So ages are exact on any machine.
func (r *rig) inOneTick(shared bool, f func()) {
	r.t.Helper()
	linktest.Await(r.t, "run within one tick", func() bool {
		settings := make([]byte, settingsLen)
		if shared {
			binary.NativeEndian.PutUint32(settings[settingShared:], 1)
		}
		linktest.Must(r.t, r.settings.Put(uint32(0), settings))
		r.now = r.jiffies()
		f()
		return r.jiffies() == r.now
	})
}

// setAges sets the history of a source. The zero value removes it.
func (r *rig) setAges(from netip.AddrPort, h history) {
	if _ = r.sources.Delete(keyOf(from)); h != (history{}) {
		linktest.Must(r.t, r.sources.Put(keyOf(from), history{r.now - h.Own, r.now - h.Bulk, h.Ticks}))
	}
}

// ages returns the history of a source, if it has one.
func (r *rig) ages(from netip.AddrPort) (h history) {
	if r.sources.Lookup(keyOf(from), &h) != nil {
		return history{}
	}
	return history{r.now - h.Own, r.now - h.Bulk, h.Ticks}
}

// cached returns how many sources have the kernel's socket by the cache.
func (r *rig) cached() (n int) {
	settings, err := r.settings.LookupBytes(uint32(0))
	linktest.Must(r.t, err)
	for slot := range slices.Chunk(settings[settingCache:], 1<<slotBits) {
		if binary.NativeEndian.Uint64(slot[slotUntil:]) != 0 {
			n++
		}
	}
	return n
}

// editSlots changes a field of the slots that give a source the kernel's socket.
func (r *rig) editSlots(field int, value int64) {
	settings, err := r.settings.LookupBytes(uint32(0))
	linktest.Must(r.t, err)
	for slot := range slices.Chunk(settings[settingCache:], 1<<slotBits) {
		if binary.NativeEndian.Uint64(slot[slotUntil:]) != 0 {
			binary.NativeEndian.PutUint64(slot[field:], uint64(value))
		}
	}
	linktest.Must(r.t, r.settings.Put(uint32(0), settings))
}

var second, minute, longAgo = int64(jiffies(recent)), int64(jiffies(warm)), 2 * int64(jiffies(warm))

func TestBulkChecks(t *testing.T) {
	r, from := newRig(t), netip.AddrPortFrom(peer4, 50000)
	bulk := bulkFrom(t, r.Port, from)
	for _, c := range []struct {
		name          string
		before, after history
		cached        int
	}{
		{"new source", history{}, history{0, 0, 1}, 0},
		{"second segment of a tick", history{longAgo, 0, 1}, history{longAgo, 0, 1}, 0},
		{"next tick", history{longAgo, 1, 1}, history{longAgo, 0, 2}, 0},
		{"last tick but one", history{longAgo, 1, drainTicks - 2}, history{longAgo, 0, drainTicks - 1}, 0},
		{"last tick", history{longAgo, 1, drainTicks - 1}, history{longAgo, 0, drainTicks}, 1},
		{"after a pause", history{longAgo, minute - 1, 9}, history{longAgo, 0, 10}, 1},
		{"after a long pause", history{longAgo, minute, 9}, history{longAgo, 0, 1}, 0},
		{"just after an encrypted datagram", history{second - 1, 1, 9}, history{second - 1, 0, 1}, 0},
		{"later after an encrypted datagram", history{second, 1, 9}, history{second, 0, 10}, 1},
	} {
		r.inOneTick(false, func() {
			r.setAges(from, c.before)
			bulk()
		})
		after, cached := r.ages(from), r.cached()
		if c.before == (history{}) {
			c.after.Own = r.now // that time is still zero
		}
		if after != c.after || cached != c.cached {
			t.Errorf("%s: the ages are %+v with %d cached, want %+v with %d", c.name, after, cached, c.after, c.cached)
		}
	}
}

func TestLookupChecks(t *testing.T) {
	const withGRO, ours, foreign = 0, underlay.FirstPort, underlay.FirstPort - 1
	r := newRig(t)
	for _, pair := range pairs {
		local, peer := pair[0], pair[1]
		e := open(t, r.Port, config(local))
		ask := lookup(t, r.Port, e)
		bulk := bulkFrom(t, r.Port, netip.AddrPortFrom(peer, ours))
		localField, remoteField, otherFamily := lookupLocal4, lookupRemote4, uint32(unix.AF_INET6)
		if local.Is6() {
			localField, remoteField, otherFamily = lookupLocal6, lookupRemote6, unix.AF_INET
		}
		set := func(field int, value uint32) func([]byte) {
			return func(in []byte) { binary.NativeEndian.PutUint32(in[field:], value) }
		}
		// onlyCached gives the source a slot, and removes the history that would give the same answer.
		onlyCached := func([]byte) {
			bulk()
			r.setAges(netip.AddrPortFrom(peer, ours), history{})
		}
		type row struct {
			name   string
			shared bool
			port   uint16
			ages   history
			edit   func(context []byte)
			want   int
		}
		busy := history{longAgo, 1, drainTicks}
		rows := []row{
			{"new source", false, ours, history{}, nil, withGRO},
			{"another port", false, ours, history{}, set(lookupLocalPort, 53), kernelSocket},
			{"TCP", false, ours, history{}, set(lookupProtocol, unix.IPPROTO_TCP), kernelSocket},
			{"other family", false, ours, history{}, set(lookupFamily, otherFamily), kernelSocket},
			{"unspecified source", false, ours, history{}, func(in []byte) { clear(in[remoteField:][:local.BitLen()/8]) }, kernelSocket},

			{"bulk", false, ours, busy, nil, kernelSocket},
			{"bulk for too few ticks", false, ours, history{longAgo, 1, drainTicks - 1}, nil, withoutGRO},
			{"bulk and encrypted", false, ours, history{second - 1, 1, drainTicks}, nil, withGRO},
			{"bulk, no longer encrypted", false, ours, history{second, second - 1, drainTicks}, nil, kernelSocket},
			{"bulk has paused", false, ours, history{longAgo, second, drainTicks}, nil, withoutGRO},
			{"bulk has ended", false, ours, history{longAgo, minute, drainTicks}, nil, withGRO},

			{"foreign source port", false, foreign, history{}, nil, withGRO},
			{"shared, own source port", true, ours, history{}, nil, withGRO},
			{"shared, foreign source port", true, foreign, history{}, nil, kernelSocket},
			{"shared, encrypted", true, foreign, history{second - 1, longAgo, 0}, nil, withGRO},
			{"shared, encrypted until a moment ago", true, foreign, history{2*second - 1, longAgo, 0}, nil, withoutGRO},
			{"shared, no longer encrypted", true, foreign, history{2 * second, longAgo, 0}, nil, kernelSocket},

			{"cached", false, ours, busy, onlyCached, kernelSocket},
		}
		// The other addresses have a socket in the map, as those of other endpoints do.
		for at := range local.BitLen() / 8 {
			other := local.AsSlice()
			other[at] ^= 0x10
			rows = append(rows, row{fmt.Sprint("another address, byte ", at), false, ours, history{longAgo, 1, 1}, func(in []byte) {
				a, _ := netip.AddrFromSlice(other)
				linktest.Must(t, r.sockets.Put(socketKey{addressKey(a), withoutGRO}, uint64(e.Receivers[withoutGRO].FD())))
				copy(in[localField:], other)
			}, kernelSocket})
		}
		for _, c := range rows {
			from, got := netip.AddrPortFrom(peer, c.port), 0
			r.inOneTick(c.shared, func() {
				r.setAges(from, c.ages)
				got = ask(from, c.edit)
			})
			if got != c.want && (c.want != withGRO || got == withoutGRO || got == kernelSocket) {
				t.Errorf("%s, to %v: socket %d, want %d", c.name, local, got, c.want)
			}
		}
		for name, field := range map[string]int{"expired slot": slotUntil, "slot of another source": slotTag} {
			from := netip.AddrPortFrom(peer, ours)
			r.inOneTick(false, func() { r.setAges(from, busy); onlyCached(nil) })
			if r.editSlots(field, 1); ask(from, nil) == kernelSocket {
				t.Errorf("%s, to %v: the source has the kernel's socket", name, local)
			}
		}
	}
}

// choice is what Divert and Assign do with a packet.
type choice string

const (
	untouched choice = "left alone"
	receiver  choice = "given to a receiver"
	diverted  choice = "left to the kernel"
	toKernel  choice = "given to the kernel's socket"
)

// steering returns Divert and Assign as one program. A test run does not return tc_index, so the program reports its
// choice in the mark.
func (r *rig) steering(stations *ebpf.Map) (_ *ebpf.Program, byMark map[uint32]choice) {
	const wentOn = 1 << 16
	b := new(bpf.Program)
	b.Add(asm.Mov.Reg(bpf.Ctx, asm.R1))
	r.Divert(b, stations)
	for i, ins := range b.Instructions {
		if ins.OpCode.JumpOp() == asm.Exit {
			b.Instructions[i] = asm.Ja.Label("end")
		}
	}
	b.Add(asm.Mov.Imm(asm.R1, wentOn), asm.StoreMem(bpf.Ctx, bpf.SkbMark, asm.R1, asm.Word))
	r.Assign(b)
	b.At("end")
	b.Field(asm.R1, bpf.SkbMark)
	b.Field(asm.R2, skbTCIndex)
	b.Add(asm.Or.Reg(asm.R1, asm.R2), asm.StoreMem(bpf.Ctx, bpf.SkbMark, asm.R1, asm.Word))
	b.Return(bpf.Next)
	return bpftest.Load(r.t, b, "steering"), map[uint32]choice{0: diverted, assigned: toKernel, wentOn: untouched, wentOn | assigned: receiver}
}

func patch(b []byte, at int, with ...byte) []byte {
	b = slices.Clone(b)
	copy(b[at:], with)
	return b
}

func TestDivertAndAssignChecks(t *testing.T) {
	const (
		ownVNI, clashingVNI, foreignVNI = 1, 2, 3
		l3                              = header.EthernetLen
	)
	r := newRig(t)
	stations, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 12, ValueSize: 4, MaxEntries: 1})
	linktest.Must(t, err)
	defer stations.Close()
	station, stranger := frametest.MAC(1), frametest.MAC(9)
	linktest.Must(t, stations.Put(slices.Concat(binary.NativeEndian.AppendUint32(nil, clashingVNI), station[:], []byte{0, 0}), uint32(0)))
	linktest.Must(t, r.vnis.Put(uint32(ownVNI), uint32(0)), r.vnis.Put(uint32(clashingVNI), uint32(1)))
	prog, byMark := r.steering(stations)
	runner := bpftest.New(t)

	frame := func(vni byte, src addr.MAC, etherType uint16) []byte {
		return slices.Concat([]byte{header.VXLANFlagVNI, 0, 0, 0, 0, 0, vni, 0}, addr.Broadcast[:], src[:], binary.BigEndian.AppendUint16(nil, etherType))
	}
	own, foreign := frame(ownVNI, stranger, header.EtherTypeARP), frame(foreignVNI, station, header.EtherTypeARP)
	sealed := binary.BigEndian.AppendUint64(nil, sealedMark<<32)
	for _, pair := range pairs {
		local, peer := pair[0], pair[1]
		e := open(t, r.Port, config(local))
		from := netip.AddrPortFrom(peer, 50000)
		bulk := bulkFrom(t, r.Port, from)
		datagram := func(to netip.Addr, payload []byte) []byte {
			b := frametest.Ethernet(addr.MAC{}, stranger)
			if to.Is6() {
				b = b.IPv6(peer, to)
			} else {
				b = b.IPv4(peer, to)
			}
			return b.UDP(from.Port(), header.VXLANPort).Data(payload).Bytes()
		}
		packet := func(payload []byte) []byte { return datagram(local, payload) }
		udp, protoAt := len(packet(nil))-header.UDPLen, l3+9
		fragment := func(b []byte, offset byte) []byte { return patch(b, l3+6, 0x20, offset) }
		if local.Is6() {
			protoAt, fragment = l3+6, func(b []byte, offset byte) []byte {
				return slices.Concat(patch(b[:udp], l3+6, header.ProtoFragment), []byte{b[l3+6], 0, 0, offset<<3 | 1, 0, 0, 0, 7}, b[udp:])
			}
		}
		type p = bpftest.Packet
		type row struct {
			name   string
			shared bool
			packet p
			want   choice
			noted  bool   // the source's own time is set, which ends its bulk state
			result []byte // if the packet changes
		}
		rows := []row{
			{"own frame", false, p{Data: packet(own)}, receiver, false, nil},
			{"assigned by an older program", false, p{Data: packet(sealed), TCIndex: assigned}, toKernel, false, nil},
			{"for another MAC address", true, p{Data: patch(packet(foreign), 5, 1)}, untouched, false, nil},
			{"VLAN tag", true, p{Data: packet(foreign), Tagged: true}, untouched, false, nil},
			{"another EtherType", true, p{Data: patch(packet(foreign), 12, 0x88, 0xb5)}, untouched, false, nil},
			{"TCP", true, p{Data: patch(packet(foreign), protoAt, header.ProtoTCP)}, untouched, false, nil},
			{"another port", true, p{Data: patch(packet(foreign), udp+2, 0, 53)}, untouched, false, nil},
			{"another address", true, p{Data: datagram(local.Next(), own)}, untouched, false, nil},
			{"truncated UDP header", true, p{Data: packet(nil)[:udp+7]}, untouched, false, nil},
			{"no payload", false, p{Data: packet(nil)}, receiver, false, nil},
			{"encrypted", false, p{Data: packet(sealed)}, receiver, true, nil},
			{"first fragment", false, p{Data: fragment(packet(own), 0)}, untouched, true, nil},
			{"later fragment", true, p{Data: fragment(packet(foreign), 1)}, untouched, false, nil},
			{"fragment of TCP", true, p{Data: fragment(patch(packet(foreign), protoAt, header.ProtoTCP), 0)}, untouched, false, nil},
			{"coalesced", false, p{Data: packet(own), GSOSize: 0x0102}, receiver, false, patch(packet(own), udp+header.UDPLen+1, 'o', 1, 2)},
			{"coalesced without the VNI flag", false, p{Data: packet(patch(own, 0, 0)), GSOSize: 9}, receiver, false, nil},
			{"coalesced with a reserved bit", false, p{Data: packet(patch(own, 3, 1)), GSOSize: 9}, receiver, false, nil},

			{"foreign frame on an unshared port", false, p{Data: packet(foreign)}, receiver, false, nil},
			{"foreign frame", true, p{Data: packet(foreign)}, toKernel, false, nil},
			{"foreign frame for another address", true, p{Data: datagram(local.Next(), foreign)}, diverted, false, nil},
			{"fragment of a foreign frame", true, p{Data: fragment(packet(foreign), 0)}, diverted, false, nil},
			{"foreign frame without the VNI flag", true, p{Data: packet(patch(foreign, 0, 0))}, receiver, false, nil},
			{"truncated foreign frame", true, p{Data: packet(foreign[:len(foreign)-1])}, receiver, false, nil},
			{"own frame on a shared port", true, p{Data: packet(own)}, receiver, false, nil},
			{"encrypted on a shared port", true, p{Data: packet(sealed)}, receiver, true, nil},
			{"station on a VNI of both", true, p{Data: packet(frame(clashingVNI, station, header.EtherTypeARP))}, receiver, false, nil},
			{"stranger on a VNI of both", true, p{Data: packet(frame(clashingVNI, stranger, header.EtherTypeARP))}, toKernel, false, nil},
			{"probe", true, p{Data: packet(frame(0, stranger, probeType))}, receiver, false, nil},
			{"another frame of VNI 0", true, p{Data: packet(frame(0, stranger, header.EtherTypeARP))}, toKernel, false, nil},
			{"foreign frame like a probe", true, p{Data: packet(frame(foreignVNI, stranger, probeType))}, toKernel, false, nil},
		}
		if local.Is6() {
			key := addressKey(here4)
			for i, socket := range e.Receivers { // as if the IPv4 endpoint were still open
				linktest.Must(t, r.sockets.Put(socketKey{key, uint32(i)}, uint64(socket.FD())))
			}
			rows = append(rows,
				row{"for an IPv4 address", true, p{Data: datagram(netip.AddrFrom16(key), foreign)}, untouched, false, nil},
				row{"extension header like a fragment header", true, p{Data: patch(fragment(packet(foreign), 0), l3+6, header.ProtoDestOpts)}, untouched, false, nil},
			)
		}
		for _, c := range rows {
			var got bpftest.Result
			r.inOneTick(c.shared, func() {
				r.setAges(from, history{longAgo, 1, drainTicks})
				bulk()
				got = runner.Run(prog, c.packet)
			})
			ages, cached := r.ages(from), r.cached()
			wantAges, wantCached := history{longAgo, 0, drainTicks + 1}, 1
			if c.noted {
				wantAges, wantCached = history{}, 0
			}
			if c.result == nil {
				c.result = c.packet.Data
			}
			switch {
			case byMark[got.Mark] != c.want:
				t.Errorf("%s, to %v: %s, want %s", c.name, local, byMark[got.Mark], c.want)
			case ages != wantAges || cached != wantCached:
				t.Errorf("%s, to %v: the ages are %+v with %d cached, want %+v with %d", c.name, local, ages, cached, wantAges, wantCached)
			case !slices.Equal(got.Data, c.result):
				t.Errorf("%s, to %v: the packet is %x, want %x", c.name, local, got.Data, c.result)
			}
		}

		// An encrypted datagram leaves the slot alone if another source has it.
		r.inOneTick(false, func() {
			r.setAges(from, history{longAgo, 1, drainTicks})
			bulk()
		})
		r.editSlots(slotTag, 1)
		if runner.Run(prog, p{Data: packet(sealed)}); r.cached() != 1 {
			t.Errorf("to %v: the slot of another source is cleared", local)
		}
		linktest.Must(t, e.Close()) // so that only the next family has a socket of the kernel
	}
}
