#!/bin/bash
# The intact hosts. Every exam has the firewall and the second uplink, so that neither gives a fault away.
# A new network namespace inherits rp_filter from the machine, so each place sets it.
# shellcheck disable=SC2016 # each place expands $f
defaults='cd /proc/sys/net/ipv4; for f in conf/*/rp_filter; do echo 0 > $f; done'

for host in "$A $A_MAC" "$B $B_MAC" "$C $C_MAC"; do
	on "${host% *}" bash -e << EOF
$defaults
echo 2 > conf/all/rp_filter
echo 0 > icmp_echo_ignore_broadcasts
echo 1 > ../ipv6/conf/all/disable_ipv6
ip link set blue0 down address ${host#* }
nft 'table inet firewall {
	chain prerouting {
		type filter hook prerouting priority raw
		udp dport 4789 notrack
	}
	chain output {
		type filter hook output priority raw
		udp dport 4789 notrack
	}
	chain services {
		udp dport 4789 ct state new,untracked accept
	}
	chain input {
		type filter hook input priority filter; policy drop
		ct state established,related accept
		iifname { "lo", "blue0" } accept
		ip protocol icmp accept
		jump services
	}
}'
EOF
done
# The devices have now forgotten the random MAC addresses of their start.
for host in h1 h2 h3; do ip -n $host link set blue0 up; done

on router bash -e << EOF
$defaults
ip link add $C-eth1 up type veth peer name eth1 netns $C
ip address add 192.0.2.254/30 dev $C-eth1
EOF
on "$C" bash -e << EOF
ip address add 192.0.2.253/30 dev eth1
ip link set eth1 up
ip route add $A_UNDERLAY via 192.0.2.254 src $C_UNDERLAY
EOF
