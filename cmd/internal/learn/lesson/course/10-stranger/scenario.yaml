name: stranger
hosts:
  - {name: h1, underlay: [192.0.2.1/24]}
  - {name: h2, underlay: [198.51.100.1/24]}
  - {name: h3, underlay: [203.0.113.1/24]}
networks:
  - name: blue
    vni: $VNI
    subnets: [10.42.0.0/24]
    members: {h1: kernel, h2: kernel}
