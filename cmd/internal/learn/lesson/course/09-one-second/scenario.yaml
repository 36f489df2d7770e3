name: one-second
hosts:
  - {name: h1, underlay: [192.0.2.1/24], containers: [c1, c2, c3, c4]}
  - {name: h2, underlay: [198.51.100.1/24]}
  - {name: shop, underlay: [203.0.113.1/24]}
networks:
  - name: blue
    vni: 42
    subnets: [10.42.0.0/24]
    members: {h1: kernel, h2: kernel}
