//go:build e2e

package interop

import (
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// drawn is a kind of fault. In its texts, HOST and GATEWAY are addresses of the victim's underlay, OTHER is that of another host,
// and CLIENT and SERVER are those of two containers. The server runs on the victim, unless the fault is in the client.
// Unused addresses are in the lower half of the subnet, because hosts choose their own from the upper half.
type drawn struct {
	name   string
	at     string                      // router, host, server or client
	inject string                      // a script that prints its repair
	custom func(*draw) (repair func()) // in place of inject

	check, words string // of the first finding; no check = doctor has nothing to say
	flags        int
}

const (
	connects  = 1 << iota // a TCP connection works nevertheless
	onVictim              // only the victim itself can tell the cause
	undecided             // explain cannot tell without --send
	slow                  // gossip takes its time to notice
	inDocker              // overlayd repairs this in the interfaces that it configures itself
	byChance              // a rule of the host may drop the very packet that explain sends
)

var drawnFaults = []drawn{
	{"security group, inbound", "router", "fault drop forward ip daddr HOST udp dport 4789", nil, "vxlan_port", "inbound", 0},
	{"security group, outbound", "router", "fault drop forward ip saddr HOST udp dport 4789", nil, "vxlan_port", "outbound", 0},
	{"a router rejects VXLAN", "router", "fault reject forward ip daddr HOST udp dport 4789", nil, "vxlan_port", "inbound", 0},
	{"only ping is open", "router", "fault drop forward ip daddr HOST ip protocol != icmp", nil, "node_down", "firewall", undecided},
	{"the host is off the network", "router", "fault drop forward ip daddr HOST", nil, "node_down", "down", undecided},
	{"VXLAN is intercepted", "router", "fault drop forward ip daddr HOST udp dport 4789 @th,64,8 0x08", nil, "vxlan_eaten", "hold VXLAN", 0},
	{"large VXLAN is dropped", "router", "fault drop forward ip daddr HOST udp dport 4789 @th,64,8 0x08 ip length gt 1000", nil, "vxlan_eaten", "1500 bytes", connects},
	{"3 % loss", "router", "fault loss forward 3 ip daddr HOST udp dport 4789", nil, "path_loss", " % of", connects},
	{"10 % loss", "router", "fault loss forward 10 ip saddr HOST udp dport 4789", nil, "path_loss", " % of", connects},
	{"a dead equal path", "router", "fault dead-path forward ip daddr HOST udp dport 4789", nil, "path_dead", "of 32 source ports", connects},
	{"a silent narrow hop", "router", "fault drop forward ip daddr HOST ip protocol udp ip length gt 1400", nil, "icmp_filtered", "1400 bytes", connects},
	{"the control port is closed", "router", "fault reject forward ip daddr HOST tcp dport 7789 tcp flags syn; fault reject forward ip saddr HOST tcp dport 7789 tcp flags syn", nil,
		"control_port managers", "TCP port 7789", connects | undecided},
	{"the gossip port is closed", "router", "fault drop forward ip daddr HOST th dport 7790; fault drop forward ip saddr HOST th dport 7790", nil, "node_down", "port 7790", connects | slow},

	{"nftables input", "host", "fault drop input udp dport 4789", nil, "vxlan_port", "chain input (nftables, table inet site)", 0},
	{"nftables output", "host", "fault drop output udp dport 4000-5000", nil, "vxlan_port", "chain output", 0},
	{"iptables", "host", "fault iptables INPUT -p udp -m multiport --dports 53,4789 -j REJECT", nil, "vxlan_port", "chain INPUT", 0},
	{"iptables-legacy", "host", "fault iptables-legacy PREROUTING -t raw -p udp --dport 4789 -j DROP", nil, "vxlan_port", "table raw", 0},
	{"all input is closed", "host", "fault drop input iifname eth0", nil, "vxlan_port", "tcp dport 7789 accept", onVictim | undecided},
	{"a rule drops at random", "host", "fault iptables INPUT -p udp --dport 4789 -m statistic --mode random --probability 0.1 -j DROP", nil, "path_loss", "chain INPUT", connects | byChance},
	{"one peer is banned", "host", "fault iptables INPUT -s OTHER -j DROP", nil, "vxlan_port", "chain INPUT", undecided},
	{"a rule drops by length", "host", "fault iptables INPUT -p udp -m length --length 1401:2000 -j DROP", nil, "icmp_filtered", "chain INPUT", connects},
	{"an IPsec policy", "host", "ip xfrm policy add dst 0.0.0.0/0 proto udp dport 4789 dir out action block; echo ip xfrm policy flush", nil, "vxlan_port", "IPsec", 0},
	{"a blackhole route", "host", "fault route blackhole OTHER", nil, "peer", "route", undecided},
	{"a stale ARP entry for the gateway", "host", "fault static-arp eth0 GATEWAY 02:00:00:00:00:99", nil, "peer", "static neighbour", onVictim | undecided},
	{"the uplink is down", "host", "fault link-down eth0", nil, "peer", "eth0 is down", onVictim | undecided},
	{"a wide bridge", "host", "ip link add br9 up mtu 9000 type bridge; ip addr add 198.18.0.1/24 dev br9; echo ip link del br9", nil, "bridge_wide", "br9", connects},
	{"the daemon is dead", "", "", func(d *draw) func() { d.victim.kill(); return d.victim.start }, "node_down", "does not run", connects | undecided},
	{"the daemon is frozen", "", "", func(d *draw) func() {
		linktest.Must(d.t, d.victim.daemon.cmd.Process.Signal(unix.SIGSTOP))
		return func() { linktest.Must(d.t, d.victim.daemon.cmd.Process.Signal(unix.SIGCONT)) }
	}, "node_down", "hangs", connects | undecided},

	{"the server's firewall", "server", "fault iptables INPUT -p tcp --dport 5432 -j DROP", nil, "container_firewall", "chain INPUT", 0},
	{"the server's firewall drops replies", "server", "fault drop output tcp sport 5432", nil, "container_firewall", "the reply", 0},
	{"the server's route back", "server", "fault vpn CLIENT", nil, "container_route", "tun0", 0},
	{"the server's interface is down", "server", "fault link-down eth0", nil, "network container_interface", "down", inDocker},
	{"the server has another MAC", "server", "fault mac eth0 02:00:00:00:00:77", nil, "container_address", "02:00:00:00:00:77", inDocker},
	{"the server's ARP entry", "server", "fault static-arp eth0 CLIENT 02:00:00:00:00:99", nil, "container_neighbor", "static", 0},
	{"the server has the client's address", "server", "ip link add br9 up type bridge; ip addr add CLIENT dev br9; echo ip link del br9", nil, "container_address", "CLIENT", 0},
	{"the client's gateway", "client", "fault route SERVER via 10.42.0.99", nil, "container_route", "10.42.0.99", 0},
	{"the client's blackhole route", "client", "fault route blackhole SERVER", nil, "container_route", "blackhole", 0},

	// These look like intent to doctor, so only explain is judged.
	{"the client's firewall", "client", "fault reject output tcp dport 5432", nil, "", "chain output", 0},
	{"the client's firewall drops replies", "client", "fault drop input ct state established ip saddr SERVER", nil, "", "the reply", 0},
	{"the client's routing rule", "client", "ip rule add dport 5432 prohibit; echo ip rule del dport 5432 prohibit", nil, "", "ip rule", undecided},
	{"the client's SNAT", "client", "fault iptables POSTROUTING -t nat -d SERVER -j SNAT --to 10.42.0.77", nil, "", "SNAT", undecided},
	{"the client drops ARP", "client", "nft 'table arp x { chain i { type filter hook input priority 0; drop; }; }'; ip neigh flush all; echo nft delete table arp x", nil, "", "for ARP", undecided},
	{"the server listens on 127.0.0.1", "", "", func(d *draw) func() { return d.server.relisten(d.t, "tcp4", "127.0.0.1:5432") }, "", "only on 127.0.0.1:5432", 0},
	{"the server has another port", "", "", func(d *draw) func() { return d.server.relisten(d.t, "tcp4", ":5433") }, "", "open ports are 5433", 0},
	{"the server listens for IPv6", "", "", func(d *draw) func() { return d.server.relisten(d.t, "tcp6", ":5432") }, "", "for IPv6", 0},
}
