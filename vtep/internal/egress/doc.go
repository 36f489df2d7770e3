// Package egress connects the containers of this host to external networks: masquerade for egress, and DNAT for
// published ports.
//
// An Egress owns the desired NAT state of all networks, the sockets that reserve published ports, and the host's IP
// forwarding sysctl. ports.go decides which ports are published, egress.go turns them into the input of package ruleset, and
// that writes the DNAT rules.
//
// Any goroutine in the host's network namespace may call an Egress. It starts no goroutines. The package must not
// import vtep or vtep/internal/sandbox. Linux only.
package egress
