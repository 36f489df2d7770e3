name: full-table
hosts:
  - {name: h1, underlay: [192.0.2.1/24], containers: [app, c1, c2, c3, c4]}
  - {name: h2, underlay: [198.51.100.1/24], containers: [web]}
