#!/bin/bash
# Runs on h2, in both scenes, and replaces its firewall. The arguments are the rules that open ports for the overlay.
set -eu
nft -f - <<END
table ip firewall
delete table ip firewall
table ip firewall {
  chain input {
    type filter hook input priority filter; policy drop
    ct state established,related counter accept comment "rule $((RULE + 1))"
    ct state invalid counter drop comment "rule $((RULE + 2))"
    iifname { "lo", "blue0" } counter accept comment "rule $((RULE + 3))"
    ip saddr 203.0.113.0/24 counter drop comment "rule $((RULE + 4))"
    icmp type echo-request counter accept comment "rule $((RULE + 5))"
    tcp dport 22 ct state new counter accept comment "rule $((RULE + 6))"
    $(printf '%s\n' "$@")
    counter drop comment "rule $((RULE + 9))"
  }
}
END
