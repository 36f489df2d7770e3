package names

import (
	"log/slog"
	"net"
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/discovery/names"
)

// NetNSDir holds the per-namespace files that `ip netns exec` mounts over those in /etc.
const NetNSDir = names.NetNSDir

// ResolvConf is the file that names the resolvers of a host.
const ResolvConf = names.ResolvConf

// Directory looks up the endpoints that are visible to a container.
type Directory = names.Directory

// Policy is implemented by a Directory that restricts forwarding.
type Policy = names.Policy

// Server answers the containers of one network on this host.
type Server = names.Server

// Forwarder forwards queries to the host's resolvers.
type Forwarder = names.Forwarder

// Files maintains a resolv.conf for network namespaces that have none of their own.
type Files = names.Files

// Serve starts a server on the two sockets. It takes ownership of them, even if it fails.
func Serve(udp net.PacketConn, tcp net.Listener, d Directory, f *Forwarder) (*Server, error) {
	return names.Serve(udp, tcp, d, f)
}

// Drain closes servers after they have answered the queries that they have read.
func Drain(servers ...*Server) error { return names.Drain(servers...) }

// NewForwarder returns a Forwarder for the resolvers in file. It skips those for which own returns true.
func NewForwarder(file string, own func(netip.Addr) bool, log *slog.Logger) *Forwarder {
	return names.NewForwarder(file, own, log)
}

// NewFiles returns a Files that writes under dir. earlier lists the namespaces for which a previous process may have left files.
func NewFiles(dir string, log *slog.Logger, earlier ...string) *Files {
	return names.NewFiles(dir, log, earlier...)
}

// HostResolvers returns the DNS servers that this host uses.
func HostResolvers() []netip.Addr { return names.HostResolvers() }

// NetNS returns the `ip netns` name of a namespace given by name or path. Other paths are returned unchanged.
func NetNS(nameOrPath string) string { return names.NetNS(nameOrPath) }
