// Package advertise chooses the addresses at which other hosts reach this one, and keeps them up to date in the cluster.
//
// Candidates chooses them for init, join and `node update`. Addresses owns what it last found on the host and told the
// managers. Its Run checks the host on the caller's goroutine when the network changes, and every half minute.
// The package must not import agent or service.
package advertise
