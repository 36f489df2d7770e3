name: one-second
hosts:
  - {name: h1, underlay: [192.0.2.1/24], cluster: manager, containers: [c1, c2, c3, c4]}
  - {name: shop, underlay: [203.0.113.1/24]}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints: [{container: c1}, {container: c2}, {container: c3}, {container: c4}]
