package protection

import (
	"maps"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/vtep"
)

// Only the endpoint table has the published ports and the labels of a container, so an older table would bring back earlier ones.
// The Record keeps them from the moment that a port is closed, a label changes or the daemon starts. A container that just starts
// costs no write.
// Docker's containers are left out, because the engine describes them again.

// Endpoint is an endpoint of this host after the last change that may have withdrawn a permission.
type Endpoint struct {
	Revision  uint64            `json:"revision"` // of its record in the endpoint table
	Order     uint64            `json:"order"`    // the Revision of the Record at that time
	Labels    map[string]string `json:"labels,omitempty"`
	Published []vtep.Published  `json:"published,omitempty"`
	Standby   []vtep.Published  `json:"standby,omitempty"`
}

// withdraws reports whether a change of a record closes a port or changes a label. r is nil if the record was deleted.
func withdraws(old, r *endpoint.Record) bool {
	if old.Handover {
		return false
	}
	ports := slices.Concat(old.Published, old.Standby)
	if r == nil {
		return len(ports) > 0
	}
	closed := func(p vtep.Published) bool { return !slices.Contains(r.Published, p) && !slices.Contains(r.Standby, p) }
	return slices.ContainsFunc(ports, closed) || !maps.Equal(old.Identity.Labels, r.Identity.Labels)
}

// CheckEndpoints compares a table that was just loaded with the Record, and brings the older side up to date. It returns the titles of
// the table's records that it has corrected. Call Admit before it.
func (k *Keeper) CheckEndpoints(t *endpoint.Table) (corrected []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	newer := map[string]Endpoint{}
	for _, r := range t.All() {
		e, recorded := k.record.Endpoints[r.ID]
		revision := t.Revision(r.ID)
		// The Record may have missed a withdrawal, because it went back or an earlier release ran. Revision 1 has no older version.
		mayHaveMissed := revision > max(e.Revision, 1) && !r.Handover
		countsAgain := recorded && revision == 0 // release 0.4.0 or older has written the table
		if mayHaveMissed || countsAgain {
			newer[r.ID] = k.endpointOf(r, revision)
			continue
		}
		wasOlder := t.Advance(r.ID, e.Revision, func(r *endpoint.Record) {
			r.Identity.Labels, r.Published, r.Standby = e.Labels, e.Published, e.Standby
		})
		if wasOlder {
			corrected = append(corrected, r.Title())
		}
	}
	k.endpoints = t.All()
	if len(newer) > 0 && k.record.Node != "" {
		k.recordEndpoints(newer)
		k.save()
	}
	return corrected
}

// NoteEndpoints records what has been withdrawn in a table since the last call. Call Save next.
func (k *Keeper) NoteEndpoints(t *endpoint.Table) {
	k.mu.Lock()
	defer k.mu.Unlock()
	before, now := k.endpoints, t.All()
	k.endpoints = now
	if slices.Equal(before, now) || k.record.Node == "" {
		return
	}
	byID := make(map[string]*endpoint.Record, len(now))
	for _, r := range now {
		byID[r.ID] = r
	}
	withdrawn := map[string]Endpoint{}
	for _, old := range before {
		r := byID[old.ID]
		_, recorded := k.record.Endpoints[old.ID]
		switch {
		case r == nil && (recorded || withdraws(old, nil)):
			withdrawn[old.ID] = Endpoint{Revision: endpoint.Deleted, Order: k.record.Revision, Labels: old.Identity.Labels}
		case r != nil && r != old && withdraws(old, r):
			revision := NextRevision(t.Revision(r.ID))
			t.Renumber(r.ID, revision)
			withdrawn[old.ID] = k.endpointOf(r, revision)
		}
	}
	if len(withdrawn) > 0 {
		k.recordEndpoints(withdrawn)
	}
}

// endpointOf returns the Endpoint for a revision of a table's record. k.mu is held.
func (k *Keeper) endpointOf(r *endpoint.Record, revision uint64) Endpoint {
	return Endpoint{Revision: revision, Order: k.record.Revision, Labels: r.Identity.Labels, Published: r.Published, Standby: r.Standby}
}

// recordEndpoints adds endpoints to the Record, or replaces them. k.mu is held.
func (k *Keeper) recordEndpoints(changed map[string]Endpoint) {
	all := map[string]Endpoint{}
	maps.Copy(all, k.record.Endpoints)
	maps.Copy(all, changed)
	forgetOldest(all, func(e Endpoint) (uint64, bool) { return e.Order, e.Revision == endpoint.Deleted })
	k.change(func(r *Record) { r.Endpoints = all })
}
