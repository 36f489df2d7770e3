#!/bin/bash
on h2 nft -f - <<END
table ip tuning {
  chain prerouting {
    type filter hook prerouting priority raw
    udp dport 4789 notrack
  }
  chain output {
    type filter hook output priority raw
    udp dport 4789 notrack
  }
}
END
on h2 bash "$LESSON/firewall.sh" "udp dport 4789 ct state new counter accept comment \"rule $((RULE + 7))\""
on h2 serve "$ADMIN"
on h1 ping h2.blue &> /dev/null &
