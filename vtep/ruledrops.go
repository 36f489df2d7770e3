package vtep

import (
	"sync"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/guard"
)

// ruleCounters is one reading of the drop counters of an nftables table.
type ruleCounters struct {
	byReason map[forward.DropReason]guard.Count
	// byMAC splits forward.SourceSpoofed by source. It must be read after byReason: it then includes every frame of that counter.
	byMAC map[addr.MAC]guard.Count
}

// ruleDrops turns readings of a table's counters into increments.
type ruleDrops struct {
	mu      sync.Mutex
	last    ruleCounters
	pending guard.Count // from unregistered MAC addresses, seen in byMAC and not yet in byReason
}

// since returns what was dropped since the last call. The rules know only the stations of their own port, so they count every other
// MAC address as spoofed. since moves those that are not registered to forward.SourceMACUnknown.
func (d *ruleDrops) since(read func() (ruleCounters, error), registered func(addr.MAC) bool) (map[forward.DropReason]guard.Count, error) {
	d.mu.Lock() // an older reading that came second would look like a reset of the counters
	defer d.mu.Unlock()
	now, err := read()
	if err != nil {
		return nil, err
	}
	fresh := map[forward.DropReason]guard.Count{}
	for reason, c := range now.byReason {
		c = increase(d.last.byReason[reason], c)
		if c.Frames > 0 {
			fresh[reason] = c
		}
	}
	for mac, c := range now.byMAC {
		if !registered(mac) {
			c = increase(d.last.byMAC[mac], c)
			d.pending = guard.Count{Frames: d.pending.Frames + c.Frames, Bytes: d.pending.Bytes + c.Bytes}
		}
	}
	d.last = now
	if spoofed := fresh[forward.SourceSpoofed]; spoofed.Frames > 0 && d.pending.Frames > 0 {
		unknown := guard.Count{Frames: min(d.pending.Frames, spoofed.Frames), Bytes: min(d.pending.Bytes, spoofed.Bytes)}
		fresh[forward.SourceMACUnknown], fresh[forward.SourceSpoofed] = unknown, increase(unknown, spoofed)
		d.pending = increase(unknown, d.pending)
	}
	return fresh, nil
}

// sinceRules is since for the counters of package ruleset, which has them by the name of the reason.
func (d *ruleDrops) sinceRules(counts map[string]nft.Count) map[forward.DropReason]guard.Count {
	now := ruleCounters{byReason: map[forward.DropReason]guard.Count{}}
	for reason := range forward.NumReasons {
		if c, ok := counts[reason.String()]; ok {
			now.byReason[reason] = guard.Count{Frames: c.Packets, Bytes: c.Bytes}
		}
	}
	fresh, _ := d.since(func() (ruleCounters, error) { return now, nil }, nil) // that read cannot fail
	return fresh
}

// increase returns how much a counter has grown. One that has fallen was reset: its table or set element was removed.
func increase(from, to guard.Count) guard.Count {
	if to.Frames < from.Frames {
		return to
	}
	return guard.Count{Frames: to.Frames - from.Frames, Bytes: to.Bytes - from.Bytes}
}
