package firewall

import "slices"

// metadata is what rules attach to a packet, for later rules to read.
type metadata struct {
	mark           value
	untracked      bool // a rule has exempted it from conntrack for certain
	mayBeUntracked bool
	mayHaveZone    bool // or another conntrack template
}

// or returns what is known of a packet that has either m or o.
func (m metadata) or(o metadata) metadata {
	return metadata{
		mark:           m.mark.slice(0, markLen).or(o.mark),
		untracked:      m.untracked && o.untracked,
		mayBeUntracked: m.mayBeUntracked || o.mayBeUntracked,
		mayHaveZone:    m.mayHaveZone || o.mayHaveZone,
	}
}

func (m metadata) equal(o metadata) bool {
	sameMark := slices.Equal(m.mark.slice(0, markLen), o.mark.slice(0, markLen))
	sameTracking := m.untracked == o.untracked && m.mayBeUntracked == o.mayBeUntracked
	return sameMark && sameTracking && m.mayHaveZone == o.mayHaveZone
}

// markLen is the size of a mark in bytes.
const markLen = 4

// change gives the packet new metadata. If the rule may not apply, the packet may also keep what it has.
func (e *evaluation) change(to metadata) truth {
	if !e.certain() {
		e.decides()
		to = to.or(e.Packet.metadata)
	}
	e.Packet.metadata, e.wrote = to, true
	return yes
}

func (e *evaluation) setMark(v value) truth {
	to := e.Packet.metadata
	to.mark = v.slice(0, markLen)
	return e.change(to)
}

// enterTied follows the packet through base chains of one priority. The kernel orders them by the time of their creation, which no
// listing shows. That matters only if one of them writes the metadata.
func (w *walk) enterTied(chains []*Chain) {
	start := w.Packet
	writes := func(c *Chain) bool { return tryChain(c, start).wrote }
	orderMatters := len(chains) > 1 && slices.ContainsFunc(chains, writes)
	if !orderMatters {
		for _, c := range chains {
			w.enterIfSeen(c)
		}
		return
	}

	var results []metadata // of the chains that write it; any of them may come last
	for i, c := range chains {
		others := slices.Concat(chains[:i], chains[i+1:])
		w.Packet.metadata = afterAnyOf(others, start)
		w.wrote = false
		w.enterIfSeen(c)
		if w.wrote {
			results = append(results, w.Packet.metadata)
		}
	}
	if len(results) == 0 { // a chain has dropped the packet first
		return
	}
	w.Packet.metadata = results[0]
	for _, m := range results[1:] {
		w.Packet.metadata = w.Packet.metadata.or(m)
	}
}

// afterAnyOf returns what is known of a packet's metadata after any of the chains, in any order.
func afterAnyOf(chains []*Chain, p Packet) metadata {
	for { // each round that changes something makes more of it unknown
		before := p.metadata
		for _, c := range chains {
			p.metadata = p.metadata.or(tryChain(c, p).Packet.metadata)
		}
		if p.metadata.equal(before) {
			return before
		}
	}
}

// tryChain follows a copy of a packet through one base chain.
func tryChain(c *Chain, p Packet) *walk {
	w := &walk{Result: Result{Packet: p}}
	w.enterIfSeen(c)
	return w
}
