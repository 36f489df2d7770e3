name: by-hand
hosts:
  - {name: h1, underlay: [192.0.2.1/24], cluster: manager, containers: [c1]}
  - {name: h2, underlay: [198.51.100.$PEER/24], cluster: worker, containers: [c2]}
