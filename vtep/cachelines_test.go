package vtep

import (
	"bytes"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const cacheLine = 64

// object is the target of a pointer or a slice.
type object struct {
	start unsafe.Pointer
	size  int
}

func (o object) bytes() []byte { return unsafe.Slice((*byte)(o.start), o.size) }

// objects has the path by which each object was found.
type objects map[object]string

// find adds all that v leads to. It follows no pointer to a type of another module.
func (all objects) find(v reflect.Value, path string) {
	switch v.Kind() {
	case reflect.Pointer:
		from := v.Type().Elem().PkgPath()
		ours := from == "" || from == "sync/atomic" || strings.Contains(from, "overlayd")
		if ours && all.add(v.UnsafePointer(), int(v.Type().Elem().Size()), path) {
			all.find(v.Elem(), path)
		}
	case reflect.Slice:
		if all.add(v.UnsafePointer(), v.Cap()*int(v.Type().Elem().Size()), path) {
			all.findElements(v, path)
		}
	case reflect.Array:
		all.findElements(v, path)
	case reflect.Interface:
		all.find(v.Elem(), path)
	case reflect.Map:
		for _, element := range v.Seq2() {
			all.find(element, path)
		}
	case reflect.Struct:
		if v.Type().PkgPath() == "sync/atomic" && strings.HasPrefix(v.Type().Name(), "Pointer[") {
			target := v.Type().Field(0).Type.Elem().Elem() // the field is a [0]*T
			all.find(reflect.NewAt(target, v.FieldByName("v").UnsafePointer()), path)
			return
		}
		for i := range v.NumField() {
			all.find(v.Field(i), path+"."+v.Type().Field(i).Name)
		}
	}
}

func (all objects) findElements(v reflect.Value, path string) {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		return
	}
	for i := range v.Len() {
		all.find(v.Index(i), path)
	}
}

// add reports whether the object is new.
func (all objects) add(start unsafe.Pointer, size int, path string) bool {
	o := object{start, size}
	if start == nil || size == 0 || all[o] != "" {
		return false
	}
	all[o] = path
	return true
}

// lineOf is the part of an object that lies in one cache line.
type lineOf struct {
	object
	line uintptr
}

// changedBy returns the parts that differ after f.
func (all objects) changedBy(f func()) map[lineOf]bool {
	before := map[object][]byte{}
	for o := range all {
		before[o] = slices.Clone(o.bytes())
	}
	f()
	changed := map[lineOf]bool{}
	for o, was := range before {
		now := o.bytes()
		for at := 0; at < o.size; {
			line := (uintptr(o.start) + uintptr(at)) / cacheLine
			end := min(o.size, int((line+1)*cacheLine-uintptr(o.start)))
			if !bytes.Equal(was[at:end], now[at:end]) {
				changed[lineOf{o, line}] = true
			}
			at = end
		}
	}
	return changed
}

// Two workers forward datagrams of one network in both directions, with one peer. No object has a cache line that both change.
// The test cannot see a lock, which ends as it began. Where two objects meet is the allocator's choice, so it only logs those.
//
//test:norace
func TestWorkersChangeNoCommonCacheLine(t *testing.T) {
	const flows = 64
	p := newPair(t)
	here, there := underlays["IPv4"][0], underlays["IPv4"][1]
	p.enter(t, 1)
	linktest.UDP(t, netip.AddrPortFrom(there, header.VXLANPort))
	p.enter(t, 0)
	v, err := New(Config{
		Underlay: Underlay{Addresses: []netip.Addr{here}}, Queues: 2, Log: slog.New(slog.DiscardHandler), Disable: []string{FeatureFastPath},
	})
	linktest.Must(t, err)
	defer v.Close()
	linktest.Must(t, v.AddNetwork(blue(0, "IPv4")))
	n, remote := v.list.all()[0], frametest.MAC(9)
	peer, _ := v.peers.ID(there)
	n.fwd.FDB.SetStatic(remote, peer)
	linktest.Must(t, netlink.NeighAdd(&netlink.Neigh{
		LinkIndex: linktest.Device(t, "blue0").Attrs().Index, State: netlink.NUD_PERMANENT, IP: overlay(1).AsSlice(), HardwareAddr: remote[:],
	}))
	var workers [2]*worker
	for i := range workers {
		workers[i], err = newWorker(&v.workers.env, i)
		linktest.Must(t, err, workers[i].serve(n), workers[i].listen(v.sockets.all()[0]))
		defer workers[i].set.Close()
	}

	station := linktest.UDP(t, netip.AddrPortFrom(overlay(0), 7))
	datagram := make([]byte, header.VXLANLen)
	header.VXLAN(datagram).Encode(n.cfg.VNI)
	datagram = append(datagram, frametest.UDP4(frametest.Opts{
		SrcMAC: remote, DstMAC: n.fwd.LocalMAC, Src: overlay(1), Dst: overlay(0), DstPort: 7, Payload: 18,
	}).Bytes()...)
	p.enter(t, 1)
	offer := func() {
		for flow := range flows {
			_, out := station.WriteToUDPAddrPort([]byte("out"), netip.AddrPortFrom(overlay(1), uint16(1000+flow)))
			_, in := linktest.UDP(t, netip.AddrPortFrom(there, 0)).WriteToUDPAddrPort(datagram, netip.AddrPortFrom(here, header.VXLANPort))
			linktest.Must(t, out, in)
		}
	}
	// work runs w until it has forwarded frames in both directions.
	work := func(w *worker) {
		before := countersOf(n.fwd.Counters)
		linktest.Await(t, "traffic in both directions", func() bool {
			ready, _, err := w.set.WaitFor(0)
			linktest.Must(t, err, w.round(ready))
			now := countersOf(n.fwd.Counters)
			return now.TAPOut != before.TAPOut && now.UnderlayOut != before.UnderlayOut
		})
	}
	offer()
	work(workers[0]) // the first packets allocate
	work(workers[1])

	all := objects{}
	all.find(reflect.ValueOf(workers), "worker")
	offer()
	first := all.changedBy(func() { work(workers[0]) })
	second := all.changedBy(func() { work(workers[1]) })
	t.Logf("the workers changed %d and %d parts of %d objects", len(first), len(second), len(all))
	for a := range first {
		for b := range second {
			if a == b {
				t.Errorf("both workers changed a cache line of %s", all[a.object])
			} else if a.line == b.line {
				t.Logf("neighbours in one cache line: %s and %s", all[a.object], all[b.object])
			}
		}
	}
}
