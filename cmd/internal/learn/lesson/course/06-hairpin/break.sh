#!/bin/bash
on router bash "$LESSON/narrow.sh"

# Each VTEP sends to the floating address of the other. Without `df set`, the router would fragment the datagrams.
# Learning is off, so that the flood list alone decides where they go.
redirect() {
  on "$1" ip link set blue0 down type vxlan df set nolearning
  on "$1" bridge fdb del 00:00:00:00:00:00 dev blue0 dst "$2"
  on "$1" bridge fdb append 00:00:00:00:00:00 dev blue0 dst "$3"
  on "$1" ip link set blue0 up
}
redirect h1 "192.0.2.$PEER" "203.0.113.$((FLOAT + 37))"
redirect h2 192.0.2.1 "203.0.113.$FLOAT"
on h2 serve 80
