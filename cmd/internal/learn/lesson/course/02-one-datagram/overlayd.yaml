name: one-datagram
hosts:
  - {name: h1, underlay: [192.0.2.1/24], mtu: $MTU, cluster: manager, containers: [c1]}
  - {name: h2, underlay: [198.51.100.1/24], mtu: $MTU, cluster: worker, containers: [c2]}
networks:
  - name: blue
    vni: $VNI
    subnets: [10.42.0.0/24]
    endpoints: [{container: c1}, {container: c2}]
