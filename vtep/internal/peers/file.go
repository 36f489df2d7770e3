package peers

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

const (
	// restoreFor is how long a path from the file is kept for a peer that is not probed, or that runs without probes.
	restoreFor = time.Minute
	// minPath is the smallest result of the prober (RFC 791, section 3.1).
	minPath = 576
)

var notSaved = &health.Check{
	Level:   slog.LevelWarn,
	Message: "cannot save the path MTUs, so the next start uses those of the routes at first; make the file's directory writable",
}

// provenPath is the result of the last finished search for a peer. The file is a JSON object of them, by the name of the peer.
type provenPath struct {
	Remote netip.Addr  `json:"remote"`
	Local  netip.Addr  `json:"local"`
	MTU    mtu.PathMTU `json:"mtu"` // with the header of a relay
	Splits bool        `json:"splits,omitempty"`
	// Outside is where a node behind NAT has answered this host, which is behind NAT too. It is all that is saved of such a path.
	Outside netip.AddrPort `json:"outside,omitzero"`

	fleeting bool // it passes a relay or TLS, or leads to a node behind NAT, so its size is not saved
	restored bool // it comes from the file, and no search has finished since
}

// provenPaths holds the proven paths by the name of the peer.
type provenPaths map[netip.Addr]provenPath

// outsideOf returns provenPath.Outside for a choice.
func (t *Table) outsideOf(c *pathmtu.Choice) netip.AddrPort {
	if !t.cluster.behindNAT() || !addr.IsPlaceholder(c.Peer) || c.Relay.IsValid() || c.TLS {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(c.Remote, c.Port)
}

// provenTo returns the last proven path to a peer, if both hosts still have its addresses.
func (t *Table) provenTo(name netip.Addr) (provenPath, bool) {
	known, ok := t.proven[name]
	current := !known.restored || known.Remote == name || slices.Contains(t.cluster.nodes[name].Candidates, known.Remote)
	return known, ok && current && t.host.endpoints.At(known.Local) != nil
}

// restored returns the saved path if it overrides the prober's choice c. It does until the first search has finished,
// unless the peer answers at another address or the route has another source.
func (t *Table) restored(p *peer, c *pathmtu.Choice) (provenPath, bool) {
	known, ok := t.provenTo(p.status.Address)
	answersElsewhere := c.State == pathmtu.StateReachable && (c.Remote != known.Remote || c.Relay.IsValid() || c.TLS)
	if !ok || !known.restored || answersElsewhere {
		return known, false
	}
	r, err := t.routeTo(p, known.Remote)
	return known, err == nil && r.Src == known.Local
}

// loadPaths reads the file. Without it, paths start with the MTU of their route.
func loadPaths(file string, log *slog.Logger) provenPaths {
	var stored provenPaths
	b, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(b, &stored)
	}
	paths := provenPaths{}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the saved path MTUs; probing the paths again, nothing to do", "file", file, "error", err)
		return paths
	}
	for name, p := range stored {
		p.restored = true
		if p.Outside.IsValid() {
			p = provenPath{Outside: p.Outside, fleeting: true, restored: true}
		}
		if p.MTU >= minPath || p.Outside.IsValid() {
			paths[name] = p
		}
	}
	return paths
}

// stored returns the paths that belong into the file, in their stored form.
func (all provenPaths) stored() provenPaths {
	paths := provenPaths{}
	for name, p := range all {
		if p.Outside.IsValid() {
			paths[name] = provenPath{Outside: p.Outside}
		} else if !p.fleeting {
			p.restored = false
			paths[name] = p
		}
	}
	return paths
}

func (t *Table) records() provenPaths {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.proven.stored()
}

// save replaces the file and reports whether that worked. It does not sync, because a lost or damaged file does no harm.
func (all provenPaths) save(file string, h *health.Tracker) bool {
	if file == "" {
		return true
	}
	b, _ := json.Marshal(all) // addresses and numbers cannot fail
	err := os.WriteFile(file+".new", append(b, '\n'), 0o600)
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	h.Set(notSaved, file, err)
	return err == nil
}
