package vtep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// findings holds new results of path probes. The prober stores them here and continues. It must not wait for changes
// of networks, or it would take its own delay for that of the path.
type findings struct {
	mu   sync.Mutex
	news map[netip.Addr]pathmtu.Choice // the latest for each peer
	wake chan struct{}                 // holds one while there is news
}

func (f *findings) put(c pathmtu.Choice) {
	f.mu.Lock()
	f.news[c.Peer] = c
	f.mu.Unlock()
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

func (f *findings) take() map[netip.Addr]pathmtu.Choice {
	f.mu.Lock()
	defer f.mu.Unlock()
	news := f.news
	f.news = map[netip.Addr]pathmtu.Choice{}
	return news
}

// openProber makes the prober, unless the feature is off.
func (v *VTEP) openProber() error {
	if !v.features.on(FeaturePathProbes) {
		return nil
	}
	v.findings = findings{news: map[netip.Addr]pathmtu.Choice{}, wake: make(chan struct{}, 1)}
	cfg := pathmtu.Config{
		Route: v.probeRoute, Traffic: v.trafficTo, Changed: v.findings.put, Invited: v.invited, Rekeyed: v.keys.Unknown,
		Replayed: v.keys.Replayed, Log: v.log,
		Send: func(local, remote netip.Addr, payload []byte) error {
			return v.sendProbe((*underlay.Endpoint).Send, local, remote, payload)
		},
	}
	if v.pairs != nil && v.features.on(FeatureSourcePorts) {
		cfg.SendZeroChecksum = func(local, remote netip.Addr, payload []byte) error {
			return v.sendProbe((*underlay.Endpoint).SendZeroChecksum, local, remote, payload)
		}
	}
	var err error
	v.prober, err = pathmtu.New(cfg)
	return err
}

// sendProbe sends a probe by a method of the endpoint at local. A probe for which the kernel or a device has no room
// counts as lost on the way.
func (v *VTEP) sendProbe(send func(*underlay.Endpoint, netip.Addr, []byte) error, local, remote netip.Addr, payload []byte) error {
	v.sendMu.RLock()
	defer v.sendMu.RUnlock()
	e := v.endpointAt(local)
	if e == nil {
		return fmt.Errorf("%v is no longer an underlay address", local)
	}
	err := send(e, remote, payload)
	if errors.Is(err, unix.ENOBUFS) || errors.Is(err, unix.EAGAIN) {
		return nil
	}
	return err
}

// probeRoute is pathmtu.Config.Route.
func (v *VTEP) probeRoute(remote netip.Addr) (pathmtu.Route, error) {
	r, err := v.route(remote)
	return pathmtu.Route{Local: r.Src, Device: r.Device, MTU: r.MTU}, err
}

// trafficTo is pathmtu.Config.Traffic.
func (v *VTEP) trafficTo(peer netip.Addr) uint64 {
	if id, ok := v.idOf(peer); ok {
		return v.tables.VTEP(id).Sent()
	}
	return 0
}

// idOf returns the number of the VTEP with this name.
func (v *VTEP) idOf(name netip.Addr) (fdb.VTEPID, bool) {
	id, ok := v.tables.Lookup(name)
	return id, ok && v.tables.VTEP(id).Name == name
}

// route returns how the host sends to remote. The source is that of the kernel's route if the VTEP can send from
// there, and otherwise its first local address of the family.
func (v *VTEP) route(remote netip.Addr) (link.Route, error) {
	r, err := link.RouteTo(remote)
	if err != nil {
		return r, err
	}
	v.sendMu.RLock()
	e, own := v.endpointAt(r.Src), v.endpointAt(remote) != nil
	if e == nil {
		e = v.endpointFor(remote)
	}
	v.sendMu.RUnlock()
	switch {
	case e == nil:
		return r, fmt.Errorf("this host has no %v address in its underlay", mtu.FamilyOf(remote))
	case own:
		return r, fmt.Errorf("%v is an address of this host", remote)
	}
	if e.Local != r.Src {
		if from, err := link.RouteFrom(e.Local, remote); err == nil {
			r = from
		}
		r.Src = e.Local
	}
	if v.isOurs(r.Device) {
		return r, fmt.Errorf("the route to %v leads into the overlay itself (%s): use overlay addresses that no peer has", remote, r.Device)
	}
	return r, nil
}

// receivedProbe passes a probe that a worker has received to the prober.
func (v *VTEP) receivedProbe(local, remote netip.Addr, payload []byte) {
	if v.prober == nil {
		return
	}
	size := len(payload) + header.UDPLen + header.IPv4MinLen
	if local.Is6() {
		size += header.IPv6Len - header.IPv4MinLen
	}
	v.prober.Receive(local, remote, payload, size)
}

// hint is underlay.Config.Hint.
func (v *VTEP) hint(remote netip.Addr, path int, quoted []byte) {
	if v.prober != nil {
		v.prober.Hint(remote, path, quoted)
	}
}

// searchGrace is how long a search may run before its intermediate result makes packets smaller. Most searches are
// over by then. A sender that was told a smaller size keeps to it for ten minutes (RFC 1191, section 6.3; RFC 8201,
// section 4).
const searchGrace = 300 * time.Millisecond

// followPaths is the goroutine that applies the results of path probes.
func (v *VTEP) followPaths(ctx context.Context) {
	held := map[netip.Addr]pathmtu.Choice{}
	var over <-chan time.Time // nil: nothing is held
	for {
		var news map[netip.Addr]pathmtu.Choice
		select {
		case <-ctx.Done():
			return
		case <-over:
			news, held, over = held, map[netip.Addr]pathmtu.Choice{}, nil
		case <-v.findings.wake:
			news = v.findings.take()
			for name, c := range news {
				delete(held, name)
				if v.isDip(&c) {
					held[name] = c
					delete(news, name)
				}
			}
			if len(held) == 0 {
				over = nil
			} else if over == nil {
				over = time.After(searchGrace)
			}
		}
		if len(news) > 0 {
			v.applyFindings(news)
		}
	}
}

// isDip reports whether a choice only makes packets smaller while the search goes on.
func (v *VTEP) isDip(c *pathmtu.Choice) bool {
	id, ok := v.idOf(c.Peer)
	if !ok || c.Settled || c.Learned != pathmtu.LearnedProbe {
		return false
	}
	now := v.tables.VTEP(id)
	return now.Addr == c.Remote && c.Path < now.Path
}

// applyFindings updates the addresses and sizes that datagrams use, and then the interfaces.
func (v *VTEP) applyFindings(news map[netip.Addr]pathmtu.Choice) {
	v.change.Lock()
	defer v.change.Unlock()
	probed := map[netip.Addr]bool{}
	for _, a := range v.partners() {
		probed[a] = true
	}
	// Results for a peer that is no longer probed come too late, and nobody would remove them.
	maps.DeleteFunc(news, func(a netip.Addr, _ pathmtu.Choice) bool { return !probed[a] })
	maps.Copy(v.choices, news)
	var ids []fdb.VTEPID
	for name := range news {
		if id, ok := v.idOf(name); ok {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	v.refreshRoutes(ids...)
	for _, c := range news {
		v.logPath(&c)
	}
}

// logPath logs, once, that a path carries less than the host's device.
func (v *VTEP) logPath(c *pathmtu.Choice) {
	topic := pathTopic(c.Peer)
	switch {
	case !c.Settled || c.State != pathmtu.StateReachable:
	case c.Learned == pathmtu.LearnedProbe && mtu.UnderlayMTU(c.Path) < c.Underlay:
		if v.logOnce(topic, fmt.Sprint(c.Remote, c.Path)) {
			v.log.Warn("the path to a VTEP carries less than its device; adjusted the overlay, nothing to do",
				"peer", c.Peer, "address", c.Remote, "device", c.Device, "underlay_mtu", c.Underlay, "path_mtu", c.Path)
		}
	case v.logged[topic] != "":
		delete(v.logged, topic)
		v.log.Info("the path to a VTEP carries as much as its device again",
			"peer", c.Peer, "address", c.Remote, "device", c.Device, "path_mtu", c.Path)
	}
}

// logSilentPeers logs, once for each, VTEPs that send frames but do not answer path probes.
func (v *VTEP) logSilentPeers() {
	v.change.Lock()
	defer v.change.Unlock()
	for name, c := range v.choices {
		topic := silenceTopic(name)
		id, ok := v.idOf(name)
		switch {
		case c.State != pathmtu.StateUnanswered:
			delete(v.logged, topic)
		case ok && c.Settled && v.tables.VTEP(id).Heard() != 0 && v.logOnce(topic, "unanswered"):
			v.log.Info("a VTEP does not answer path probes, so its path MTU is that of the route; if a router on the way carries less, set that MTU on the route",
				"peer", name, "device", c.Device, "mtu", c.Path)
		}
	}
}

// Topics for logOnce.
func pathTopic(peer netip.Addr) string    { return "path to " + peer.String() }
func silenceTopic(peer netip.Addr) string { return "silence of " + peer.String() }
func deviceTopic(device string) string    { return "device " + device }
func fixedTopic(network string, peer netip.Addr) string {
	return fmt.Sprintf("fixed MTU of %s to %v", network, peer)
}

// logNarrowDevice logs, once, that an underlay device carries less than usual.
func (v *VTEP) logNarrowDevice(r *link.Route) {
	topic := deviceTopic(r.Device)
	switch {
	case mtu.PathMTU(r.MTU) >= fallbackPath:
		delete(v.logged, topic)
	case v.logOnce(topic, fmt.Sprint(r.MTU)):
		v.log.Warn("the underlay carries less than the usual 1500 bytes; adjusted the overlay, nothing to do",
			"device", r.Device, "underlay_mtu", r.MTU)
	}
}

// logNarrowStart logs which path makes a new network's MTU smaller than the devices would allow.
func (v *VTEP) logNarrowStart(n *network) {
	if n.cfg.MTU != 0 {
		return
	}
	for i, p := range n.peers {
		path, device := v.remotes[n.members[i]].fits, v.peers[p].UnderlayMTU
		if fits, err := v.fitting(n, n.members[i]); err == nil && fits == n.fwd.MTU() && path < mtu.PathMTU(device) {
			v.log.Warn("a network starts with a smaller MTU, because the path to a VTEP carries less than its device; nothing to do",
				"network", n.cfg.Name, "mtu", fits, "peer", p, "path_mtu", path, "underlay_mtu", device)
			return
		}
	}
}

// logOnce reports whether a message about a topic differs from the last one and so has to be logged. It remembers the message.
// v.change is held.
func (v *VTEP) logOnce(topic, what string) bool {
	if v.logged[topic] == what {
		return false
	}
	v.logged[topic] = what
	return true
}

// endpointTo returns the endpoint from which datagrams to a VTEP are sent, or nil. v.change is held.
func (v *VTEP) endpointTo(id fdb.VTEPID) *underlay.Endpoint {
	if int(id) < len(v.remotes) {
		if e := v.endpointAt(v.remotes[id].local); e != nil {
			return e
		}
	}
	return v.endpointFor(v.tables.VTEP(id).Addr)
}
