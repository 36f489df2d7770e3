name: hairpin
topology: bridged
hosts:
  - {name: h1, underlay: [192.0.2.1/24], floating: 203.0.113.$FLOAT, cluster: manager, containers: [c1]}
  - {name: h2, underlay: [192.0.2.$PEER/24], floating: 203.0.113.$((FLOAT + 37)), cluster: worker, containers: [c2]}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints: [{container: c1}, {container: c2}]
