// Package advertise chooses the addresses at which other hosts reach this one, and keeps them up to date in the cluster.
//
// Expand and Candidates choose them for init, join and `node update`. Addresses tracks the addresses last seen on the host and
// reported to the managers. Its Run checks the host on the caller's goroutine, after network changes and every 30 s. A second
// goroutine resolves the advertised DNS names every 15 s. The package must not import agent or service.
package advertise
