#!/bin/bash
# The router forwards any source address, whatever the machine's default is. h3 uses only its own address in ARP.
set -eu
on router bash -c 'for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 > "$f"; done'
on h3 bash -c 'echo 2 > /proc/sys/net/ipv4/conf/all/arp_announce'
