// Package names is the DNS server for containers. A Server answers on one network: for the names and addresses of endpoints from
// a Directory, and for everything else by way of a Forwarder, which asks the resolvers of the host, as far as a Policy permits.
// Files gives network namespaces that `ip netns` knows a resolv.conf that leads to it.
//
// All may be used by any number of goroutines. A Server has two, "dns udp" and "dns tcp", and one for each question and connection;
// Close and Drain end and join them. The package imports vtep/link/netname and internal of this module. The module
// github.com/miekg/dns is used here alone.
package names
