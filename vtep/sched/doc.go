// Package sched sets the scheduling priority and policy of the forwarding threads. They run at nice -10, and switch to
// SCHED_BATCH under load so that they do not preempt applications. docs/adr/0015-workers-have-precedence.md has the
// reasons.
//
// PreferThread and SetPatient change the calling thread, so its goroutine must be locked to it. A Pace or a Yielder
// belongs to one goroutine. The package starts none, and imports nothing of overlayd.
package sched
