#!/bin/bash
# Runs on the router. What it routes to a host must fit into $HOP bytes, and it reports no loss. What it only switches is not affected.
set -eu
for address in 192.0.2.1 "192.0.2.$PEER"; do
  ip route add "$address" dev br0 mtu lock "$HOP"
done
nft -f - <<END
table ip silent {
  chain output {
    type filter hook output priority filter
    icmp type destination-unreachable drop
  }
}
END
