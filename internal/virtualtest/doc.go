// Package virtualtest runs tests in virtual time, also under the race detector, and gives them a stream network in
// memory, because a goroutine that waits for a real socket stops the virtual clock.
//
// A Network is safe for concurrent use and starts no goroutines. Only tests may import the package, and it must not
// import other packages of overlayd.
package virtualtest
