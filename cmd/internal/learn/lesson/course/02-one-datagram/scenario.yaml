name: one-datagram
hosts:
  - {name: h1, underlay: [192.0.2.1/24], mtu: $MTU}
  - {name: h2, underlay: [198.51.100.1/24], mtu: $MTU}
networks:
  - name: blue
    vni: $VNI
    subnets: [10.42.0.0/24]
    members: {h1: kernel, h2: kernel}
