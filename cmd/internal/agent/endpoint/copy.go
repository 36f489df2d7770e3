package endpoint

// The table has a second file in the runtime directory. That copy lasts as long as the kernel's state, and a full disk does not stop
// it. Earlier releases do not write it, so it can be the older one too. Each stored record therefore counts its changes.

// newest returns the newer version of each record that the file or its copy has. unproven has the records that may have been deleted,
// by their IDs at the VTEP. They count only if their interfaces exist.
func newest(file, copied []*Record, boot string) (records []*Record, unproven map[string]*Record) {
	inCopy := make(map[string]*Record, len(copied))
	for _, r := range copied {
		inCopy[r.ID] = r
	}
	unproven = map[string]*Record{}
	for _, r := range file {
		other := inCopy[r.ID]
		delete(inCopy, r.ID)
		switch {
		case r.revision == 0: // an earlier release has written it
			records = append(records, r)
		case other == nil && r.Boot == boot: // the copy is written first, so it had this record
			unproven[r.VTEPID()] = r
		case other != nil && other.revision > r.revision:
			records = append(records, other)
		default:
			records = append(records, r)
		}
	}
	for _, r := range inCopy { // an earlier release may have deleted them from the file
		if !r.Vacated() || unproven[r.VTEPID()] == nil {
			unproven[r.VTEPID()] = r
		}
	}
	return records, unproven
}

// Deleted is the revision of a record that no longer exists. Any stored version is older.
const Deleted = 1 << 52

// Revision returns the revision with which a record was last loaded or saved. Each Save of a change adds 1.
func (t *Table) Revision(id string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.file.revisions[id]
}

// Renumber sets the revision with which the next Save stores a changed record. It must be above the current one.
func (t *Table) Renumber(id string, revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file.copy != "" { // otherwise records have no revisions
		t.file.revisions[id] = revision - 1
	}
}

// Advance edits a record that was loaded with a lower revision, and reports whether it has. A record of release 0.4.0 or older has no
// revision, and counts as the newer one.
func (t *Table) Advance(id string, revision uint64, edit func(*Record)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	loaded := t.file.revisions[id]
	if loaded == 0 || loaded >= revision {
		return false
	}
	t.file.revisions[id] = revision
	t.update(t.records[id], NoEvent, edit)
	return true
}
