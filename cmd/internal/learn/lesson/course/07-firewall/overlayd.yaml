name: firewall
hosts:
  - {name: h1, underlay: [192.0.2.1/24], cluster: manager, containers: [c1]}
  - {name: h2, underlay: [198.51.100.1/24], cluster: worker, containers: [c2]}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints: [{container: c1}, {container: c2}]
