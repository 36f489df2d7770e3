package forward

import (
	"bytes"
	"net/netip"
	"slices"
	"sync"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Trial is the result of a dry run for one frame. TryLeave and TryArrive use a temporary Egress or Ingress with the
// real tables and private counters. Nothing is sent, counted, learned or rate-limited.
type Trial struct {
	Reason    DropReason   // why the frame is dropped, or NotDropped
	Answer    []byte       // ARP or ND reply or ICMP error for the TAP, or nil
	VTEPs     []fdb.VTEPID // destinations
	Datagrams [][]byte     // plaintext datagrams for the first destination
	Sealed    bool         // the datagrams would be encrypted
}

// trialArenas avoids a large allocation per trial.
var trialArenas = sync.Pool{New: func() any { return NewArena() }}

// TryLeave does a dry run of frame f from n's TAP. port is the VXLAN port.
func (t *Tables) TryLeave(n *Network, f []byte, port uint16) Trial {
	tables, own := t.privateCopy(n)
	samples, arena := NewSamples(1), trialArenas.Get().(*gso.Arena)
	defer trialArenas.Put(arena)
	e := NewEgress(tables, own, samples, Options{Port: port, Buckets: 1, MaxSegments: 1, Arena: arena})
	e.Process([]frame.Frame{{Buf: append(make([]byte, frame.Headroom), f...)}}, 0)
	out := Trial{Reason: samples.reason()}
	if len(e.Answers) > 0 {
		out.Answer = slices.Clone(e.Answers[0])
	}
	sends, pieces := e.Sends, e.Pieces
	out.Sealed = n.Sealed
	if n.Sealed {
		sends, pieces = e.clear.sends, e.clear.pieces
	}
	for i := range sends {
		s := &sends[i]
		if keys := e.view.keys.sealing; n.Sealed && (int(s.VTEP) >= len(keys) || keys[s.VTEP] == nil) {
			out.Reason = SealNoKey
			continue
		}
		if !slices.Contains(out.VTEPs, s.VTEP) {
			out.VTEPs = append(out.VTEPs, s.VTEP)
		}
		for p := s.First; p < s.End && s.VTEP == out.VTEPs[0]; p += s.PerDatagram {
			out.Datagrams = append(out.Datagrams, bytes.Join(pieces[p:p+s.PerDatagram], nil))
		}
	}
	return out
}

// TryArrive does a dry run of datagram b with the given outer source. Unless dropped, it would go to the TAP for its
// VNI. b is always plaintext; sealed treats it as if it had arrived encrypted. port is the VXLAN port.
func (t *Tables) TryArrive(from netip.Addr, b []byte, sealed bool, port uint16) Trial {
	tables := t
	if len(b) >= header.VXLANLen+header.EthernetLen {
		if n := t.view.Load().networks[header.VXLAN(b).VNI()]; n != nil {
			var own *Network
			tables, own = t.privateCopy(n)
			if own.Learning && !own.Isolate {
				own.FDB = fdb.NewTable(1) // learn into a scratch table, but honour a static entry
				src := header.Ethernet(b[header.VXLANLen:]).Src()
				if at, ok := n.FDB.LookupStatic(src); ok {
					own.FDB.SetStatic(src, at)
				}
			}
		}
	}
	samples, arena := NewSamples(1), trialArenas.Get().(*gso.Arena)
	defer trialArenas.Put(arena)
	in := NewIngress(tables, new(Drops), samples, Options{Port: port, Buckets: 1, MaxSegments: 1, Arena: arena})
	r := Received{From: from, Data: slices.Clone(b)}
	if sealed {
		v := tables.view.Load()
		at, known := v.byAddr[from]
		for _, k := range v.keys.opening {
			if known && k.vtep == at {
				r.key = k
			}
		}
		if r.key == nil {
			return Trial{Reason: SealUnknown}
		}
	}
	in.Process([]Received{r}, 0)
	return Trial{Reason: samples.reason()}
}

// privateCopy returns private Tables that contain only a copy of n, with separate counters.
func (t *Tables) privateCopy(n *Network) (*Tables, *Network) {
	own := &Network{
		Name: n.Name, VNI: n.VNI, Learning: n.Learning, Isolate: n.Isolate, AllowNested: n.AllowNested, Sealed: n.Sealed, TAP: n.TAP,
		LocalMAC: n.LocalMAC, GatewayMAC: n.GatewayMAC, Subnets: n.Subnets, FDB: n.FDB, Neighbors: n.Neighbors,
		Bridged: n.Bridged, Counters: new(Counters),
	}
	own.members.Store(n.members.Load())
	own.mtu.Store(n.mtu.Load())
	own.mss.Store(n.mss.Load())
	own.permits.Store(n.permits.Load())
	v := *t.view.Load()
	v.networks = map[addr.VNI]*Network{n.VNI: own}
	v.vteps = slices.Clone(v.vteps)
	for i := range v.vteps {
		v.vteps[i].shares = make([]vtepShare, 1)
	}
	tables := new(Tables)
	tables.view.Store(&v)
	return tables, own
}

// reason returns the drop reason of the last sample, or NotDropped.
func (r *Samples) reason() DropReason {
	if all := r.After(0); len(all) > 0 {
		return all[len(all)-1].Reason
	}
	return NotDropped
}
