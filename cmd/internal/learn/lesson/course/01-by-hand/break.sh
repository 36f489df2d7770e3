#!/bin/bash
# Without dstport, Linux uses port 8472.
on h2 ip link add vx0 up mtu 1450 type vxlan id "$VNI" remote 192.0.2.1
on h2 ip address add "10.$NET.0.2/24" dev vx0
