package forward

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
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

	// AcceptPorts lists the outer sources of a VTEP behind NAT. Other hosts share these addresses, so the port has to match too. It
	// must not be modified.
	AcceptPorts []netip.AddrPort
	Shared      bool // the path passes a NAT router, a relay or a TLS connection, so Addr does not identify the VTEP
	Relayed     bool // datagrams go through a relay; Path excludes the header.Relay
	Splits      bool // the sender splits datagrams that exceed Path; see Network.splitRoom
	Node        bool // the VTEP is a node of this host's cluster
	Relay       bool // it may forward the datagrams of other nodes
}

// Heard returns when the last datagram arrived from v, on the clock passed to Ingress.Process, or 0.
func (v VTEP) Heard() int64 {
	var last int64
	for i := range v.shares {
		last = max(last, v.shares[i].heard.Load())
	}
	return last
}

// HeardUnicast is Heard for the unicast frames that were accepted. Probes and broadcasts do not count.
func (v VTEP) HeardUnicast() int64 {
	var last int64
	for i := range v.shares {
		last = max(last, v.shares[i].heardUnicast.Load())
	}
	return last
}

// noteUnicast records that a unicast frame has arrived. The time changes once per batch, so most calls write nothing.
func (s *vtepShare) noteUnicast(now int64) {
	if s.heardUnicast.Load() < now {
		s.heardUnicast.Store(now)
	}
}

// Sent returns the number of datagrams passed to the kernel for v. It includes failed sends.
func (v VTEP) Sent() uint64 {
	var frames uint64
	for i := range v.shares {
		frames += v.shares[i].sent.Frames.Load()
	}
	return frames
}

// Unicast returns the number of frames for stations behind v. Flooded copies do not count, because they say nothing about which hosts
// talk to each other. Frames that could not be sent do count, because the path needs probing.
func (v VTEP) Unicast() uint64 {
	var frames uint64
	for i := range v.shares {
		frames += v.shares[i].unicast.Load()
	}
	return frames
}

// TakeKeyWanted reports whether a frame has lacked the send key for v since the last call.
func (v VTEP) TakeKeyWanted() (wanted bool) {
	for i := range v.shares {
		if flag := &v.shares[i].awaitsKey; flag.Load() {
			flag.Store(false)
			wanted = true
		}
	}
	return wanted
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
	return t.AddVTEPs([]netip.Addr{a}, func(netip.Addr) mtu.PathMTU { return path })[0]
}

// AddVTEPs is AddVTEP for many names. It costs as much as for one.
func (t *Tables) AddVTEPs(names []netip.Addr, pathOf func(netip.Addr) mtu.PathMTU) []fdb.VTEPID {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.view.Load()
	vteps := slices.Clip(old.vteps) // so that append makes a copy
	ids, added := make([]fdb.VTEPID, len(names)), map[netip.Addr]fdb.VTEPID{}
	for i, name := range names {
		id, known := old.byAddr[name]
		if !known || old.vteps[id].Name != name {
			id, known = added[name]
		}
		if !known {
			v := VTEP{Name: name, shares: make([]vtepShare, max(1, t.workers))}
			v.move(VTEPAddress{Addr: name, Path: pathOf(name)})
			id = fdb.VTEPID(len(vteps))
			vteps, added[name] = append(vteps, v), id
		}
		ids[i] = id
	}
	if len(added) > 0 {
		t.publishVTEPs(vteps)
	}
	return ids
}

// SetVTEP changes a VTEP's destination and accepted sources. Frames already processed are not affected. If several
// VTEPs claim an address, a match on Name wins, then a match on Addr, then the lowest ID. fdb.Local is ignored.
func (t *Tables) SetVTEP(id fdb.VTEPID, a VTEPAddress) { t.SetVTEPs(map[fdb.VTEPID]VTEPAddress{id: a}) }

// SetVTEPs is SetVTEP for many VTEPs. It costs as much as for one.
func (t *Tables) SetVTEPs(addresses map[fdb.VTEPID]VTEPAddress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setVTEPs(addresses)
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
	t.setVTEPs(map[fdb.VTEPID]VTEPAddress{id: a})
}

// setVTEPs implements SetVTEPs. The caller holds t.mu.
func (t *Tables) setVTEPs(addresses map[fdb.VTEPID]VTEPAddress) {
	old := t.view.Load().vteps
	var vteps []VTEP
	for id, a := range addresses {
		if id == fdb.Local || old[id].equal(&a) {
			continue
		}
		if vteps == nil {
			vteps = slices.Clone(old)
		}
		a.Accept, a.AcceptPorts = slices.Clone(a.Accept), slices.Clone(a.AcceptPorts)
		vteps[id].move(a)
	}
	if vteps != nil {
		t.publishVTEPs(vteps)
	}
}

func (a *VTEPAddress) equal(b *VTEPAddress) bool {
	samePath := a.Addr == b.Addr && a.Path == b.Path && a.Shared == b.Shared && a.Relayed == b.Relayed
	sameAbilities := a.Batches == b.Batches && a.Splits == b.Splits && a.Node == b.Node && a.Relay == b.Relay
	return samePath && sameAbilities && slices.Equal(a.Accept, b.Accept) && slices.Equal(a.AcceptPorts, b.AcceptPorts)
}

// move sets v's address and recomputes MaxFrame.
func (v *VTEP) move(a VTEPAddress) {
	v.VTEPAddress = a
	v.MaxFrame = mtu.MaxFrame(a.Path, a.family())
}

// family returns the outer address family. A placeholder has none. It gets the smaller overhead, so that no sender takes a missing path
// for a narrow one.
func (a *VTEPAddress) family() mtu.Family {
	if addr.IsPlaceholder(a.Addr) {
		return mtu.IPv4
	}
	return mtu.FamilyOf(a.Addr)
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
		if !vteps[i].Shared {
			claim(vteps[i].Addr, i)
		}
	}
	next.byPort = map[netip.AddrPort]fdb.VTEPID{}
	for i := range vteps {
		for _, a := range vteps[i].Accept {
			claim(a, i)
		}
		for _, a := range vteps[i].AcceptPorts {
			next.byPort[a] = fdb.VTEPID(i)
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

// LookupSource returns the ID of the VTEP whose datagrams come from an address and port.
func (t *Tables) LookupSource(from netip.AddrPort) (fdb.VTEPID, bool) {
	v := t.view.Load()
	if id, ok := v.byPort[from]; ok {
		return id, true
	}
	id, ok := v.byAddr[from.Addr()]
	return id, ok
}

// VTEPs returns how many VTEPs there are; they are numbered from 0.
func (t *Tables) VTEPs() int { return len(t.view.Load().vteps) }
