// Package hostfacts reads the kernel tables that all traffic of a host shares, and says what is wrong with them. The daemon's log,
// `overlayctl status` and `overlayctl doctor` get these findings from here, so they agree.
//
//   - state.go: one reading, and its problems
//   - conntrack.go, masquerade.go: the conntrack table, and SNAT port races
//   - neighbors.go: the neighbour tables
//   - checksum.go: UDP checksum errors
//   - duplicate.go: another machine with this host's address
//
// The readers act in the network namespace of the calling thread. State.Problems is pure. There are no goroutines. Linux only.
package hostfacts
