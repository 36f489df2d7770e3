# A, B and C are the hosts in a drawn order. No fault's fix repairs or needs another's: only A's device is ever made anew, and no
# other fault lives in it but the MTU, which remake keeps. A new MAC address empties the ARP table, so those two faults are apart.
#
# breaks lists the goals that always fail with the fault. A new or renamed fault changes the exam of every seed.
remake: |
  # Linux cannot change the VNI or the port of a device. This makes blue0 on $A anew, with one setting changed.
  remake() {
    local -A setting
    local key now
    now=$(on $A ip -details link show blue0)
    for key in mtu id dstport; do [[ $now =~ \ $key\ ([0-9]+) ]] && setting[$key]=${BASH_REMATCH[1]}; done
    setting[$1]=$2
    on $A bash -ec "
      ip link del blue0
      ip link add blue0 up address $A_MAC mtu ${setting[mtu]} type vxlan id ${setting[id]} dstport ${setting[dstport]} local $A_UNDERLAY
      ip address add $A_OVERLAY/24 dev blue0
      bridge fdb append 00:00:00:00:00:00 dev blue0 dst $B_UNDERLAY
      bridge fdb append 00:00:00:00:00:00 dev blue0 dst $C_UNDERLAY"
  }

faults:
  - name: black-hole
    about: the overlay's packets are too large for the path
    breaks: tcp size
    break: for h in h1 h2 h3; do on $h fault mtu blue0 $((HOP - 50 + EXCESS)); done
    fix: for h in h1 h2 h3; do on $h ip link set blue0 mtu $((HOP - 50)); done

  - name: duplicate-mac
    about: two hosts have the same MAC address
    breaks: $B-$C broadcast tcp size
    break: on $C fault mac blue0 $B_MAC
    fix: on $C ip link set blue0 address $C_MAC

  - name: firewall
    about: a firewall drops VXLAN datagrams
    breaks: $A-$B $B-$C broadcast tcp size
    break: on $B nft 'flush chain inet firewall services; add rule inet firewall services udp dport 4789 ct state new accept'
    fix: on $B nft add rule inet firewall services udp dport 4789 ct state untracked accept

  - name: low-ttl
    about: datagrams expire on their way
    breaks: $A-$C $B-$C broadcast tcp size
    break: on $C ip link set blue0 type vxlan ttl 1
    fix: on $C ip link set blue0 type vxlan ttl 64

  - name: missing-flood
    about: a flood list lacks a host
    breaks: broadcast
    break: on $C bridge fdb del 00:00:00:00:00:00 dev blue0 dst $B_UNDERLAY
    fix: on $C bridge fdb append 00:00:00:00:00:00 dev blue0 dst $B_UNDERLAY

  - name: rp-filter
    about: a host's reverse path filter drops datagrams
    breaks: $A-$C broadcast tcp size
    break: on $C fault sysctl ipv4/conf/all/rp_filter 1
    fix: on $C bash -c 'echo 2 > /proc/sys/net/ipv4/conf/all/rp_filter'

  - name: stale-arp
    about: a static ARP entry is out of date
    breaks: $A-$B tcp size
    break: on $B fault static-arp blue0 $A_OVERLAY $OLD_MAC
    fix: on $B ip neighbour del $A_OVERLAY dev blue0

  - name: stale-fdb
    about: a static forwarding entry is out of date
    breaks: $B-$C broadcast tcp size
    break: on $C bridge fdb replace $B_MAC dev blue0 dst $OLD_UNDERLAY static
    fix: on $C bridge fdb del $B_MAC dev blue0

  - name: tunnel-loop
    about: a host routes VXLAN datagrams into the overlay itself
    breaks: $B-$C broadcast tcp size
    break: on $B fault route $C_UNDERLAY via $C_OVERLAY dev blue0
    fix: on $B ip route del $C_UNDERLAY

  - name: wrong-port
    about: a VTEP uses another UDP port
    breaks: $A-$B $A-$C broadcast tcp size
    break: remake dstport $WRONG_PORT
    fix: remake dstport 4789

  - name: wrong-vni
    about: a VTEP uses another VNI
    breaks: $A-$B $A-$C broadcast tcp size
    break: remake id $((VNI + WRONG_VNI))
    fix: remake id $VNI
