name: exam
router: {mtu: $HOP, drop_icmp: too-big, vpn: true}
hosts:
  - {name: h1, underlay: [$H1_UNDERLAY/25], offloads: {tso: off, tunnel: off}}
  - {name: h2, underlay: [$H2_UNDERLAY/25], offloads: {tso: off, tunnel: off}}
  - {name: h3, underlay: [$H3_UNDERLAY/25], offloads: {tso: off, tunnel: off}}
networks:
  - name: blue
    vni: $VNI
    mtu: $((HOP - 50))
    subnets: [$NET.0/24]
    members: {h1: kernel, h2: kernel, h3: kernel}
