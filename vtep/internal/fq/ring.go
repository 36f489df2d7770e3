package fq

// member is the state of a flow, or of a band of flows, in its ring.
type member[T any] struct {
	owner    *T
	next     *member[T]
	credit   int    // cost that it may still forward in this round
	refilled uint64 // ring.turns plus 1 at the last refill; 0 = never
}

// list is a FIFO of members.
type list[T any] struct {
	head, tail *member[T]
	len        int
}

func (l *list[T]) push(m *member[T]) {
	l.len++
	if l.head == nil {
		l.head = m
	} else {
		l.tail.next = m
	}
	l.tail = m
}

func (l *list[T]) pop() *member[T] {
	m := l.head
	l.head, m.next = m.next, nil
	l.len--
	if l.head == nil {
		l.tail = nil
	}
	return m
}

// The two kinds of members, in order of priority.
const (
	sparse = iota
	bulk
)

// ring is deficit round robin over the members that have packets. Each gets one Quantum per round of the bulk list, whether
// it is waiting or not. A member that returns with credit may join the sparse list. The credit is finite, so sparse members
// cannot starve the others.
type ring[T any] struct {
	lists [2]list[T]
	turns uint64 // completed in the bulk list
}

// enter adds a member that had no packets. It goes to the list of this kind if it has credit, and to the bulk list otherwise.
func (r *ring[T]) enter(m *member[T], kind int) {
	if m.refilled == 0 || r.turns+1-m.refilled >= uint64(r.lists[bulk].len) {
		m.credit, m.refilled = Quantum, r.turns+1
	}
	if m.credit > 0 {
		r.lists[kind].push(m)
	} else {
		r.requeue(m)
	}
}

func (r *ring[T]) requeue(m *member[T]) {
	m.credit, m.refilled = m.credit+Quantum, r.turns+1
	r.lists[bulk].push(m)
}

// first returns the member whose turn it is in a list that is not empty. It passes over members that are still in debt.
func (r *ring[T]) first(kind int) *T {
	for r.lists[kind].head.credit <= 0 { // only in the bulk list
		r.charge(kind, 0, false)
	}
	return r.lists[kind].head.owner
}

// charge takes cost from the first member of a list. That member leaves the ring if it is empty, and goes last if its credit
// is spent.
func (r *ring[T]) charge(kind, cost int, empty bool) {
	m := r.lists[kind].head
	m.credit -= cost
	if m.credit > 0 && !empty {
		return
	}
	r.lists[kind].pop()
	if kind == bulk {
		r.turns++
	}
	if !empty {
		r.requeue(m)
	}
}
