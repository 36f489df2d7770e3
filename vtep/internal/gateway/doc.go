// Package gateway routes the packets that containers send to the configured gateway of their network.
//
// The gateway address belongs to the bridge of the sandbox on every host, and the sandbox routes nothing. So one rule for
// each address family, in the sandbox's table "bridge overlayd-gateway", hands these packets to the host's gateway
// interface. It changes only the destination MAC address. Packets for the bridge's own addresses stay with the bridge.
//
// Apply acts in the network namespace of the calling thread. There are no goroutines. The package imports
// dataplane/addr and internal/netfilter/nft of this module, and nothing else. Linux only.
package gateway
