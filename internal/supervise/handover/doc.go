// Package handover does for the daemon what systemd does: it holds the descriptors of package fdstore, and restarts a daemon that crashes
// or hangs. A second supervisor on the host takes the descriptors from the first, and returns them if its own daemon fails.
// See docs/adr/0058-supervisors-hand-the-descriptors-over.md.
//
//	supervisor.go  waits for the descriptors
//	owner.go       runs the daemon until another supervisor gets them
//	linger.go      when a supervisor that was told to stop does so
//	child.go       the daemon's process, and its notifications
//	store.go       the descriptors, the lock and the listening socket
//	peer.go        the protocol between supervisors
//	pod.go         what the containers of a Kubernetes pod tell each other and their next start
//
// Goroutines: two for the child, one that accepts, one that lingers, and one for each peer. Linux only.
package handover
