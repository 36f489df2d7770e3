package names

import (
	"net/netip"
	"os"
)

// resolvedConf lists systemd-resolved's upstream servers. With systemd-resolved, ResolvConf names only the stub.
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
