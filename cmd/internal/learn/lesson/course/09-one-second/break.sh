#!/bin/bash
on h1 ip -batch - <<EOF
link add br0 up type bridge
address flush dev blue0
link set blue0 master br0
address add 10.42.0.1/24 dev br0
EOF
for n in 1 2 3 4; do
  on h1 ip link add to-c$n up mtu 1450 master br0 type veth peer eth0 mtu 1450 netns c$n
  on c$n ip -batch - <<EOF
address add 10.42.0.1$n/24 dev eth0
link set eth0 up
route add default via 10.42.0.1
EOF
done
echo 1 > /proc/sys/net/ipv4/ip_forward
on h1 nft -f - <<EOF
table ip nat {
  chain postrouting {
    type nat hook postrouting priority srcnat
    ip saddr 10.42.0.0/24 oifname "eth0" masquerade
  }
}
EOF
"$LESSON/race.sh"
on h1 nft --stateless --terse list table ip simulation > simulation.before
on h2 serve 80
on shop serve 80
# A bridge port needs a moment, and an ARP request that is lost meanwhile would cost a second too.
until [ "$(bridge link | grep -c 'state forwarding')" = 5 ]; do sleep 0.05; done
