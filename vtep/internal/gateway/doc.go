// Package gateway makes the configured gateway of a network route.
//
// The gateway address belongs to the bridge of the sandbox on every host, and the sandbox routes nothing. So one
// nftables rule for each address family, in the table "bridge overlayd-gateway" of the sandbox, hands the packets that
// containers send by way of the gateway to the host's port. It changes only the destination MAC address. Packets for
// the bridge's own addresses stay with the bridge.
//
// Apply acts in the network namespace of the calling thread. There are no goroutines. The package imports
// dataplane/addr of this module, and nothing else. Linux only.
package gateway
