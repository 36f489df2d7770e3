#!/bin/bash
# Nothing is broken. This gives the devices drawn MACs, and keeps ARP and IPv6 off the overlay, so that a capture shows the ping.
for host in h1 h2; do
	on $host bash -c 'echo 1 > /proc/sys/net/ipv6/conf/blue0/disable_ipv6'
done
on h1 ip link set blue0 address "02:$MC:$MA:aa:$MB:01"
on h2 ip link set blue0 address "02:$MA:$MB:bb:$MC:02"
on h1 ip neighbour replace 10.42.0.2 dev blue0 lladdr "02:$MA:$MB:bb:$MC:02"
on h2 ip neighbour replace 10.42.0.1 dev blue0 lladdr "02:$MC:$MA:aa:$MB:01"
on router ip link set h1 address 02:00:00:00:00:fe
on h1 ip neighbour flush dev eth0

# h2 swallows the flows of step 6, so that no ICMP error ends them.
on h2 nft 'add table ip sink; add chain ip sink in { type filter hook input priority 0; }; add rule ip sink in udp dport 7001-7002 drop'
