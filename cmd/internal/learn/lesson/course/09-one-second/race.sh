#!/bin/bash
# Makes the race for a port happen in every burst: two containers get one source port in common, and a table on h1 drops the SYN that
# the kernel would drop if both came in the same instant.
set -eu
for n in 1 2 3 4; do
  case c$n in
    "$FIRST") echo "c$n $((PORT - 4))" ;;
    "$SECOND") echo "c$n $PORT" ;;
    *) echo "c$n $((PORT - 1709 * n))" ;;
  esac
done > /run/learn/work/ports

# The chain runs after SNAT, and the sets pair a SYN's original port with its translated one. A port that is paired with itself was
# kept. Another container that comes with that port loses one SYN. With random ports, none is kept, so none is lost.
on h1 nft -f - <<'EOF'
table ip simulation {
  set kept { type inet_service . inet_service; flags dynamic, timeout; timeout 10s; size 4096; }
  set owners { type ipv4_addr . inet_service . inet_service; flags dynamic, timeout; timeout 10s; size 4096; }
  chain race {
    type filter hook postrouting priority 200
    oifname "eth0" ct original ip saddr 10.42.0.0/24 tcp flags syn jump first_packet
  }
  chain first_packet {
    meta l4proto tcp ct original ip saddr . ct original proto-src . ct original proto-src != @owners \
      ct original proto-src . ct original proto-src @kept \
      delete @kept { ct original proto-src . ct original proto-src } counter drop comment "stands in for a lost race"
    meta l4proto tcp update @kept { ct original proto-src . tcp sport } \
      update @owners { ct original ip saddr . ct original proto-src . tcp sport }
  }
}
EOF
