// Package lab is "overlayctl lab": it brings up the hosts of a scenario (package testbed), sends traffic between them, and
// shows what happens. A scenario with a story has one of these checked: a path that gets narrower, an MTU that changes, a
// floating address that takes over. In a cluster of three managers or more, the leader is killed under traffic.
//
// Each expectation is a check, and a demo ends with an error that lists those that failed.
//
// Goroutines, which all end before Demo returns: talker sends datagrams while a leader is killed; each TCP connection of a
// story has a sender and a receiver in each direction; Docker engines are started and ended by a goroutine each.
//
// Linux only. A user without root runs each command in namespaces of their own (rootless.go). The package may import anything of this module but cmd. deprecated.go has the names that are in
// package testbed now.
package lab
