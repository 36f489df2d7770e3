package protection

// Floor returns the position below which the replica of a node must not be used.
func (k *Keeper) Floor(node string) Position {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case k.record.Node != node:
		return Position{}
	case k.files.bootFloor.Index > k.record.Floor.Index:
		return k.files.bootFloor
	}
	return k.record.Floor
}

// SetFloor makes a replica the oldest that may be used. That replica should be on disk. Call Save next.
func (k *Keeper) SetFloor(p Position) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.files.bootFloor = Position{}
	k.change(func(r *Record) { r.Floor = p })
}

// SetBootFloor is like SetFloor, but lasts only until a reboot, and costs no write to the disk.
func (k *Keeper) SetBootFloor(p Position) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.files.bootFloor, k.files.copyBehind = p, true
}

// noteFork records that the managers have left the history in which this host had reached an index. k.mu is held.
func (k *Keeper) noteFork(reached uint64) {
	abandoned := max(reached, k.record.Index, k.record.Floor.Index, k.files.bootFloor.Index, k.record.Fork.Abandoned)
	k.change(func(r *Record) { r.Fork = Fork{Abandoned: abandoned} })
}

// AbandonedIndex returns Fork.Abandoned.
func (k *Keeper) AbandonedIndex() uint64 { return k.Record().Fork.Abandoned }

// IsAbandoned reports whether the stored replica of a node may belong to a history that the managers have left. Its index can be above
// the floor, although it lacks every command since the fork.
func (k *Keeper) IsAbandoned(node string, index, sum uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	fork := k.record.Fork
	if k.record.Node != node || index == 0 || index > fork.Abandoned {
		return false
	}
	return fork.Saved != Position{Index: index, Sum: sum}
}

// ReplicaSaved says which replica is on disk. It writes the Record only until the managers have passed the abandoned indexes.
func (k *Keeper) ReplicaSaved(index, sum uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	saved := Position{Index: index, Sum: sum}
	if index > k.record.Fork.Abandoned || saved == k.record.Fork.Saved {
		return
	}
	k.change(func(r *Record) { r.Fork.Saved = saved })
	k.save()
}
