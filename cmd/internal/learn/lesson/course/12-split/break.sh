#!/bin/bash
# A new manager gets its vote after a few seconds. The other two can elect a leader only when both know of their votes.
for h in h1 h2 h3; do
	until [[ $(on $h overlayctl cluster status) != *"not vote"* && $(timeline get voters --wait 60s) = "h1 h2 h3" ]]; do sleep 0.1; done
done
overlayctl node ls --format '{{.Id}}' | sort > members

# The set lacks the leader.
on router nft -f - << 'END'
table inet firewall {
	set cluster {
		type ipv4_addr
		elements = { 192.0.2.$((CUT % 3 * 16 + 17)), 192.0.2.$(((CUT + 1) % 3 * 16 + 17)) }
	}
	chain control {
		tcp dport 7789-7790 accept
		tcp sport 7789-7790 accept
		udp dport 7790 accept
	}
	chain forward {
		type filter hook forward priority filter; policy drop;
		ip protocol icmp accept
		udp dport 4789 accept
		ip saddr @cluster ip daddr @cluster jump control
		counter comment "dropped"
	}
}
END
