#!/bin/bash
"$LESSON/underlay.sh"
# IPv6 would put its own packets in front of the one that the student looks for.
for h in h1 h2; do on $h bash -c 'f=/proc/sys/net/ipv6/conf/blue0/disable_ipv6; [ ! -e $f ] || echo 1 > $f'; done
on h1 serve 9000
on h2 bash -c 'while echo "login admin password $WORD-$PIN" > /dev/udp/10.42.0.1/9000; do sleep 1; done' &
