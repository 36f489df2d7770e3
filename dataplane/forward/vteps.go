package forward

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// VTEP is a remote tunnel endpoint. The address that identifies it may differ from the address that reaches it.
type VTEP struct {
	Name netip.Addr // identifies the VTEP in tables, peer lists and mappings
	VTEPAddress
	// MaxFrame is the largest inner frame, in bytes with its Ethernet header and tags, that fits one datagram
	// to it.
	MaxFrame int

	shares []vtepShare // by worker
}

// VTEPAddress holds a VTEP's destination address and accepted source addresses.
type VTEPAddress struct {
	Addr netip.Addr  // current destination address
	Path mtu.PathMTU // path MTU to Addr
	// Accept lists the VTEP's outer source addresses besides its name and Addr. It must not be modified.
	Accept []netip.Addr
	// Batches says that the VTEP and this host have agreed on Options.BatchTCP for unencrypted networks.
	Batches bool
}

// Heard returns when the last datagram arrived from v, on the clock passed to Ingress.Process, or 0.
func (v VTEP) Heard() int64 {
	var last int64
	for i := range v.shares {
		last = max(last, v.shares[i].heard.Load())
	}
	return last
}

// Sent returns the number of datagrams passed to the kernel for v. It includes failed sends, because they also show
// that the path is in use and needs probing.
func (v VTEP) Sent() uint64 {
	var frames uint64
	for i := range v.shares {
		frames += v.shares[i].sent.Frames.Load()
	}
	return frames
}

// SentBytes returns how many bytes of inner frames were in the datagrams that Sent counts.
func (v VTEP) SentBytes() uint64 {
	var bytes uint64
	for i := range v.shares {
		bytes += v.shares[i].sent.Bytes.Load()
	}
	return bytes
}

// AddVTEP returns the ID of the VTEP named a, adding it if necessary. IDs never change. A new VTEP gets the destination
// a and the given path MTU.
func (t *Tables) AddVTEP(a netip.Addr, path mtu.PathMTU) fdb.VTEPID {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.view.Load()
	if id, ok := old.byAddr[a]; ok && old.vteps[id].Name == a {
		return id
	}
	v := VTEP{Name: a, shares: make([]vtepShare, max(1, t.workers))}
	v.move(VTEPAddress{Addr: a, Path: path})
	t.publishVTEPs(append(slices.Clone(old.vteps), v))
	return fdb.VTEPID(len(old.vteps))
}

// SetVTEP changes a VTEP's destination and accepted sources. Frames already processed are not affected. If several
// VTEPs claim an address, a match on Name wins, then a match on Addr, then the lowest ID. fdb.Local is ignored.
func (t *Tables) SetVTEP(id fdb.VTEPID, a VTEPAddress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setVTEP(id, a)
}

// SetPath changes only a VTEP's path MTU. Frames already processed are not affected. fdb.Local is ignored.
func (t *Tables) SetPath(id fdb.VTEPID, path mtu.PathMTU) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if id == fdb.Local {
		return
	}
	a := t.view.Load().vteps[id].VTEPAddress
	a.Path = path
	t.setVTEP(id, a)
}

// setVTEP implements SetVTEP. The caller holds t.mu.
func (t *Tables) setVTEP(id fdb.VTEPID, a VTEPAddress) {
	if id == fdb.Local {
		return
	}
	old := t.view.Load()
	if old.vteps[id].equal(&a) {
		return
	}
	vteps := slices.Clone(old.vteps)
	a.Accept = slices.Clone(a.Accept)
	vteps[id].move(a)
	t.publishVTEPs(vteps)
}

func (a *VTEPAddress) equal(b *VTEPAddress) bool {
	return a.Addr == b.Addr && a.Path == b.Path && a.Batches == b.Batches && slices.Equal(a.Accept, b.Accept)
}

// move sets v's address and recomputes MaxFrame.
func (v *VTEP) move(a VTEPAddress) {
	v.VTEPAddress = a
	v.MaxFrame = mtu.MaxFrame(a.Path, mtu.FamilyOf(a.Addr))
}

// publishVTEPs publishes a view with these VTEPs.
func (t *Tables) publishVTEPs(vteps []VTEP) {
	next := *t.view.Load()
	next.vteps = vteps
	next.batches = slices.ContainsFunc(vteps, func(v VTEP) bool { return v.Batches })
	next.byAddr = make(map[netip.Addr]fdb.VTEPID, 2*len(vteps))
	for i := range vteps {
		next.byAddr[vteps[i].Name] = fdb.VTEPID(i)
	}
	claim := func(a netip.Addr, id int) {
		if _, taken := next.byAddr[a]; !taken && a.IsValid() {
			next.byAddr[a] = fdb.VTEPID(id)
		}
	}
	for i := range vteps {
		claim(vteps[i].Addr, i)
	}
	for i := range vteps {
		for _, a := range vteps[i].Accept {
			claim(a, i)
		}
	}
	t.publish(&next)
}

// VTEP returns the VTEP for an ID from AddVTEP. For fdb.Local it returns the zero VTEP.
func (t *Tables) VTEP(id fdb.VTEPID) VTEP {
	if id == fdb.Local {
		return VTEP{}
	}
	return t.view.Load().vteps[id]
}

// Lookup returns the ID of the VTEP named a, or else of the VTEP that has a as a source address.
func (t *Tables) Lookup(a netip.Addr) (fdb.VTEPID, bool) {
	id, ok := t.view.Load().byAddr[a]
	return id, ok
}

// VTEPs returns how many VTEPs there are; they are numbered from 0.
func (t *Tables) VTEPs() int { return len(t.view.Load().vteps) }
