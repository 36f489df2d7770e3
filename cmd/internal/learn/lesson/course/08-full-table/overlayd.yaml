name: full-table
hosts:
  - {name: h1, underlay: [192.0.2.1/24], cluster: manager, containers: [app, $WHO]}
  - {name: h2, underlay: [198.51.100.1/24], cluster: worker, containers: [web]}
  - {name: shop, underlay: [203.0.113.1/24]}
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints:
      - {container: app, ip: [10.42.0.10]}
      - {container: $WHO, ip: [10.42.0.11]}
      - {container: web, ip: [10.42.0.80]}
