name: black-hole
router: {mtu: $HOP, drop_icmp: too-big, vpn: true}
hosts:
  - {name: h1, underlay: [192.0.2.1/24], offloads: {tso: off, tunnel: off}}
  - {name: h2, underlay: [198.51.100.1/24], offloads: {tso: off, tunnel: off}}
networks:
  - name: blue
    vni: 42
    mtu: 1450
    subnets: [10.42.0.0/24]
    members: {h1: kernel, h2: kernel}
