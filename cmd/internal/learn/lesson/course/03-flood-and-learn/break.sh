#!/bin/bash
# Builds a working overlay; the faults come with steps 3 and 4. IPv6 and multicast snooping are off, because their messages would
# fill the tables before the student has sent anything.
for n in 1 2 3 4; do
  for place in "h$n" "c$n"; do
    ip netns exec "$place" bash -c 'echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6'
  done
  ip -n "h$n" -batch - <<END
link add br0 arp off up type bridge mcast_snooping 0
link add blue0 mtu 1450 master br0 up type vxlan id 42 local 192.0.2.$n dstport 4789
link add c$n mtu 1450 master br0 up type veth peer eth0 mtu 1450 address 02:00:00:00:$TAG:0$n netns c$n
END
  ip -n "c$n" address add "10.42.0.1$n/24" dev eth0
  ip -n "c$n" link set eth0 up
  for peer in 1 2 3 4; do
    [ "$peer" = "$n" ] || bridge -n "h$n" fdb append 00:00:00:00:00:00 dev blue0 dst "192.0.2.$peer"
  done
done
echo "02:00:00:00:$TAG:99" > /run/learn/db-mac
