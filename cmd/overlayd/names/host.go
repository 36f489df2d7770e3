package names

import (
	"net/netip"
	"os"
)

// resolvedConf lists the upstream servers of systemd-resolved, whose stub is all that ResolvConf names then.
const resolvedConf = "/run/systemd/resolve/resolv.conf"

// HostResolvers returns the DNS servers that this host uses.
func HostResolvers() []netip.Addr {
	var out []netip.Addr
	for _, file := range []string{ResolvConf, resolvedConf} {
		if data, err := os.ReadFile(file); err == nil {
			out = append(out, parseResolvConf(data).servers...)
		}
	}
	return out
}
