// Package egress connects the containers of this host to external networks: masquerade for egress, and DNAT for
// published ports.
//
// An Egress owns the desired NAT state of all networks, the sockets that reserve published ports, and the host's IP
// forwarding sysctl. ports.go decides which ports are published, egress.go turns them into nat.Published, and package
// nat writes the DNAT rules.
//
// Any goroutine in the host's network namespace may call an Egress. While there are rules, the goroutine "nftables watch" of
// package nft runs, until Close. A change of the rules may start a conntrack sweep, and Close waits for it. The package must not
// import vtep or vtep/internal/sandbox. Linux only.
package egress
