// Package names is the DNS server for containers. A Server serves one network. It resolves endpoint names and addresses
// from a Directory. If the Policy allows, it passes other queries to a Forwarder, which uses the host's resolvers.
// Files writes a resolv.conf for each named network namespace that points at the Server.
//
// All types are safe for concurrent use. A Server has two goroutines, "dns udp" and "dns tcp", plus one per query and
// connection. Close and Drain stop and join them. From this module, the package imports only vtep/link/netname and
// internal. No other package uses github.com/miekg/dns.
package names
