# Each step is a goal or a rule: title names its column in the results, and ask states it. The checks from one setup to the next
# run at the same time. The solution is the key of the drawn faults.
steps:
  - title: h1-h2
    ask: h1 and h2 ping each other on the overlay.
    solution: &key fix.sh
    # ARP entries would keep a changed MAC address for a while. No host may relay for another.
    setup: for h in h1 h2 h3; do on $h bash -c 'ip neighbour flush all; echo 0 > /proc/sys/net/ipv4/ip_forward'; done
    check:
      - ping: {from: h1, to: h2}
      - ping: {from: h2, to: h1}

  - title: h1-h3
    ask: h1 and h3 ping each other on the overlay.
    solution: *key
    check:
      - ping: {from: h1, to: h3}
      - ping: {from: h3, to: h1}

  - title: h2-h3
    ask: h2 and h3 ping each other on the overlay.
    solution: *key
    check:
      - ping: {from: h2, to: h3}
      - ping: {from: h3, to: h2}

  - title: broadcast
    ask: Each host gets replies from both others to `ping -b $NET.255`.
    solution: *key
    check:
      - expect: replies from both other hosts to each host's `ping -b $NET.255`
        run: |
          from() {
            replies=
            for try in 1 2 3; do
              replies+=$(on h$1 ping -bn -w 1 $NET.255 2>&1 || true)
              silent=
              for other in 1 2 3; do [[ $other = "$1" || $replies = *"from $NET.$other:"* ]] || silent=h$other; done
              [ -n "$silent" ] || return 0
            done
            echo "no reply from $silent to h$1"
          }
          ! { from 1 & from 2 & from 3; } | sort | grep .

  - title: tcp
    ask: Large TCP transfers work between all hosts on the overlay.
    solution: *key
    check:
      - tcp: {from: h1, to: h2}
      - tcp: {from: h2, to: h3}
      - tcp: {from: h3, to: h1}

  - title: size
    ask: The overlay carries the largest packet that fits the path in one piece, and larger ones in fragments.
    solution: *key
    check: # these texts must not give the size away
      - {ping: {from: h1, to: h2, size: $((HOP - 50)), df: true}, expect: "a reply to the largest ping that fits the path, from h1 to h2"}
      - {ping: {from: h2, to: h3, size: $((HOP - 50)), df: true}, expect: "a reply to the largest ping that fits the path, from h2 to h3"}
      - {ping: {from: h3, to: h1, size: $((HOP - 50)), df: true}, expect: "a reply to the largest ping that fits the path, from h3 to h1"}
      - {ping: {from: h1, to: h2, size: $((HOP - 49))}, expect: "a reply to a ping that needs fragments, from h1 to h2"}
      - {ping: {from: h2, to: h3, size: $((HOP - 49))}, expect: "a reply to a ping that needs fragments, from h2 to h3"}
      - {ping: {from: h3, to: h1, size: $((HOP - 49))}, expect: "a reply to a ping that needs fragments, from h3 to h1"}

  - title: router
    ask: The router belongs to your provider, and stays as it is.
    solution: *key
    check:
      - unchanged: router

  - title: overlay
    ask: Overlay traffic travels only in VXLAN through the router, with VNI $VNI and port 4789.
    solution: *key
    setup: |
      on router nft 'table inet checker {
        chain forward {
          type filter hook forward priority -500
          udp dport 4789 @th,96,24 $VNI drop
        }
      }'
    check: # one direction at a time with UDP, and the protocols of the goals
      - {udp: {from: h1, to: h2}, fails: true, expect: &cut "that no overlay traffic passes while the router drops VNI $VNI on port 4789"}
      - {udp: {from: h1, to: h3}, fails: true, expect: *cut}
      - {udp: {from: h2, to: h1}, fails: true, expect: *cut}
      - {udp: {from: h2, to: h3}, fails: true, expect: *cut}
      - {udp: {from: h3, to: h1}, fails: true, expect: *cut}
      - {udp: {from: h3, to: h2}, fails: true, expect: *cut}
      - {ping: {from: h1, to: h2}, fails: true, expect: *cut}
      - {ping: {from: h2, to: h3}, fails: true, expect: *cut}
      - {ping: {from: h3, to: h1}, fails: true, expect: *cut}
      - {tcp: {from: h1, to: h2}, fails: true, expect: *cut}
      - {tcp: {from: h2, to: h3}, fails: true, expect: *cut}
      - {tcp: {from: h3, to: h1}, fails: true, expect: *cut}

  - title: firewall
    ask: On the underlay, each host keeps all TCP ports closed, and all UDP ports but 4789.
    solution: *key
    check:
      - {tcp: {from: h2, to: h1, address: $H1_UNDERLAY}, fails: true, expect: that the firewall of h1 keeps TCP out}
      - {tcp: {from: h3, to: h2, address: $H2_UNDERLAY}, fails: true, expect: that the firewall of h2 keeps TCP out}
      - {tcp: {from: h1, to: h3, address: $H3_UNDERLAY}, fails: true, expect: that the firewall of h3 keeps TCP out}
      - {udp: {from: h2, to: h1, address: $H1_UNDERLAY}, fails: true, expect: that the firewall of h1 keeps UDP to other ports out}
      - {udp: {from: h3, to: h2, address: $H2_UNDERLAY}, fails: true, expect: that the firewall of h2 keeps UDP to other ports out}
      - {udp: {from: h1, to: h3, address: $H3_UNDERLAY}, fails: true, expect: that the firewall of h3 keeps UDP to other ports out}
