#!/bin/bash
# This runs once, when the hosts are up. It stops at the first command that fails.
on h2 ip link del blue0
on h2 ip link add blue0 up mtu 1450 type vxlan id "$WRONG" remote 192.0.2.1 dstport 4789
on h2 ip address add 10.42.0.2/24 dev blue0
