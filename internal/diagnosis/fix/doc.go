// Package fix writes the commands that doctor, status and explain print. It changes nothing.
//
// A fix opens no more than its rules say, and has the commands that keep it after a reboot and a firewall reload. Where the
// host has no known file for that, it says what to add by hand.
//
//   - fix.go: the text of a fix
//   - rule.go: traffic to accept, independent of a firewall
//   - blocker.go: which firewall a dropping rule belongs to
//   - iptables.go, nftables.go, ufw.go, firewalld.go: the commands of each
//   - extra.go: iptables rules that accept nothing, such as MSS clamps
//   - files.go: a copy of the configuration that the fixes read
//   - kernel.go: sysctls
//   - link.go: MTUs and routes under systemd-networkd and NetworkManager
//
// Functions that read the host's configuration take its root directory as an fs.FS. There are no goroutines. The package imports
// only internal/netfilter/firewall, internal/netfilter/nft and internal/text/printable of this module.
package fix
