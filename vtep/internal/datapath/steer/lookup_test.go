package steer

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// bulkFrom returns a function that does what tc does for a large TCP segment from a source.
func bulkFrom(t *testing.T, p *Port, from netip.AddrPort) func() {
	t.Helper()
	const source, port, key = -16, -24, -56
	b := new(bpf.Program)
	for i, x := range addressKey(from.Addr()) {
		b.Set(source+int16(i), int32(x), asm.Byte)
	}
	b.Set(port, int32(bpf.Swap16(from.Port())), asm.Half)
	p.Bulk(b, source, port, key)
	b.Return(bpf.Next)
	prog, err := b.Load("bulk")
	linktest.Must(t, err)
	t.Cleanup(func() { prog.Close() })
	return func() {
		_, _, err := prog.Test(make([]byte, 64))
		linktest.Must(t, err)
	}
}

const withoutGRO, kernelSocket = testReceivers, -1

// socketOf returns a function that asks the sk_lookup program for the receiver of a source.
func socketOf(t *testing.T, p *Port, e *underlay.Endpoint, from netip.AddrPort) func() int {
	t.Helper()
	ask := lookup(t, p, e)
	return func() int { return ask(from, nil) }
}

// lookup is socketOf for any source. edit may change the program's context.
func lookup(t *testing.T, p *Port, e *underlay.Endpoint) func(from netip.AddrPort, edit func([]byte)) int {
	t.Helper()
	prog, err := p.loadLookup(e.Local)
	linktest.Must(t, err)
	t.Cleanup(func() { prog.Close() })
	family, remote, local := uint32(unix.AF_INET), lookupRemote4, lookupLocal4
	if e.Local.Is6() {
		family, remote, local = unix.AF_INET6, lookupRemote6, lookupLocal6
	}
	return func(from netip.AddrPort, edit func([]byte)) int {
		in := make([]byte, lookupLocalPort+4)
		binary.NativeEndian.PutUint32(in[lookupFamily:], family)
		binary.NativeEndian.PutUint32(in[lookupProtocol:], unix.IPPROTO_UDP)
		binary.NativeEndian.PutUint32(in[lookupLocalPort:], uint32(header.VXLANPort))
		binary.BigEndian.PutUint16(in[lookupRemotePort:], from.Port())
		copy(in[remote:], from.Addr().AsSlice())
		copy(in[local:], e.Local.AsSlice())
		if edit != nil {
			edit(in)
		}
		out := make([]byte, 2*len(in)) // it begins with the cookie of the chosen socket
		_, err := prog.Run(&ebpf.RunOptions{Context: in, ContextOut: out})
		linktest.Must(t, err)
		for i, r := range e.Receivers {
			if cookie, _ := unix.GetsockoptUint64(r.FD(), unix.SOL_SOCKET, unix.SO_COOKIE); cookie == binary.NativeEndian.Uint64(out) {
				return i
			}
		}
		return kernelSocket
	}
}

// A source reaches the kernel's socket only via the receiver without UDP_GRO. After a pause it need not wait again.
func TestBulkSourceChangesSockets(t *testing.T) {
	enter(t)
	p, from := newPort(t), netip.AddrPortFrom(other4, 50000)
	bulk, socket := bulkFrom(t, p, from), socketOf(t, p, open(t, p, config(here4)), from)
	if got := socket(); got == withoutGRO || got == kernelSocket {
		t.Fatalf("a new source has socket %d", got)
	}
	bulk()
	if got := socket(); got != withoutGRO {
		t.Fatalf("after one segment the source has socket %d", got)
	}
	linktest.Await(t, "the kernel's socket", func() bool { bulk(); return socket() == kernelSocket })
	linktest.Await(t, "the receiver without UDP_GRO after a pause", func() bool { return socket() == withoutGRO })
	begin := time.Now()
	bulk()
	if got := socket(); got != kernelSocket && time.Since(begin) < recent/2 { // or a busy machine has made another pause
		t.Errorf("the first segment after a pause leads to socket %d", got)
	}
}

// An encrypted datagram gives its source a receiver with UDP_GRO, so the ticks from before it must not count afterwards.
func TestEncryptedDatagramClearsTicks(t *testing.T) {
	enter(t)
	p, from := newPort(t), netip.AddrPortFrom(other4, 50000)
	e := open(t, p, config(here4))
	b := new(bpf.Program)
	b.Add(asm.Mov.Reg(bpf.Ctx, asm.R1))
	p.Assign(b)
	b.Return(bpf.Next)
	prog, err := b.Load("assign")
	linktest.Must(t, err)
	defer prog.Close()
	linktest.Must(t, bpf.Hook{Device: linktest.Device(t, "lo").Attrs().Index}.Attach(prog, bpf.Options{Classic: bpf.CheckTCX() != nil}))

	bulk, socket := bulkFrom(t, p, from), socketOf(t, p, e, from)
	linktest.Await(t, "the kernel's socket", func() bool { bulk(); return socket() == kernelSocket })
	send(t, linktest.UDP(t, from), here4, header.VXLANPort, string(binary.BigEndian.AppendUint64(nil, sealedMark<<32)))
	next(t, e)
	linktest.Await(t, "the receiver without UDP_GRO", func() bool { return socket() == withoutGRO })
	if bulk(); socket() == kernelSocket {
		t.Error("the source has the kernel's socket after one segment")
	}
}
