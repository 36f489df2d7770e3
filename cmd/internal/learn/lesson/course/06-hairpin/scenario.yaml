name: hairpin
topology: bridged
hosts:
  - {name: h1, underlay: [192.0.2.1/24], floating: 203.0.113.$FLOAT, offloads: {tso: off, tunnel: off}}
  - {name: h2, underlay: [192.0.2.$PEER/24], floating: 203.0.113.$((FLOAT + 37)), offloads: {tso: off, tunnel: off}}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    vni: 42
    mtu: 1450
    members: {h1: kernel, h2: kernel}
