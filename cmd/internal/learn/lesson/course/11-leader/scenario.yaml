name: leader
hosts:
  - {name: h1, underlay: [192.0.2.17/28], cluster: manager, containers: [c1]}
  - {name: h2, underlay: [192.0.2.33/28], cluster: manager, containers: [c2]}
  - {name: h3, underlay: [192.0.2.49/28], cluster: manager, containers: [c3]}
  - {name: h4, underlay: [192.0.2.65/28], cluster: worker, containers: [c4]}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints:
      - {container: c1, ip: [10.42.0.11]}
      - {container: c2, ip: [10.42.0.12]}
      - {container: c3, ip: [10.42.0.13]}
      - {container: c4, ip: [10.42.0.14]}
