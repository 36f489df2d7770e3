package pathmtu

// batching says which ends of a path take batches of small unencrypted frames. Every probe states that for its sender.
//
// A daemon probes its peers as soon as it starts. So a peer that returns with a fast path, or as an older release, ends the
// batches with its first probe. Any other VTEP in its place ends them by not answering. A replayed probe misleads only until
// the next genuine one, and any VTEP can still read the frames of a batch.
type batching struct{ here, there bool }

// setBatches records whether this host takes batches.
func (e *engine) setBatches(takes bool) {
	if takes == e.host.batches {
		return
	}
	e.host.batches = takes
	for _, p := range e.peers.order {
		p.batches.here = takes
		p.wake()
	}
}

// noteBatches records what a probe of the peer has said.
func (p *peer) noteBatches(takes bool) {
	if takes != p.batches.there {
		p.batches.there = takes
		p.wake()
	}
}

// forgetBatches handles the loss of a candidate. Another program may answer next, before it has sent a probe.
func (p *peer) forgetBatches(lost *candidate) {
	if lost == p.chosen {
		p.batches.there = false
	}
}
