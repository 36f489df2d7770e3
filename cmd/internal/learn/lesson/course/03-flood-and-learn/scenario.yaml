name: flood-and-learn
topology: bridged
hosts:
  - {name: h1, underlay: [192.0.2.1/24], containers: [c1]}
  - {name: h2, underlay: [192.0.2.2/24], containers: [c2]}
  - {name: h3, underlay: [192.0.2.3/24], containers: [c3]}
  - {name: h4, underlay: [192.0.2.4/24], containers: [c4]}
