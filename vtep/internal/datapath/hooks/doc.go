// Package hooks keeps the programs of the fast path attached: to TAPs and transit veths (network.go), to the ports of
// containers (ports.go), and to underlay devices (underlay.go). policy.go has those that only a network with a policy needs, and
// encrypted.go those of an encrypted network. Traffic goes through userspace while an attachment fails.
//
// The programs belong to their devices and outlive the process. The next process fills its own maps, and takes over one network
// after the other. It may share an underlay device with other daemons, so there it removes only programs whose heartbeat has
// expired, and only once it has all networks.
//
// Any goroutine may use a Set. Set.Run starts the goroutines "heartbeat" and "tables", and attaches the ports itself. The package
// must not import vtep.
package hooks
