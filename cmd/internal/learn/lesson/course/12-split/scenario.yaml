name: split
hosts: # the first one creates the cluster, and so leads it
  - name: h$CUT
    underlay: [192.0.2.$((CUT * 16 + 1))/28]
    cluster: manager
    containers: [c$CUT]
  - name: h$((CUT % 3 + 1))
    underlay: [192.0.2.$((CUT % 3 * 16 + 17))/28]
    cluster: manager
    containers: [c$((CUT % 3 + 1))]
  - name: h$(((CUT + 1) % 3 + 1))
    underlay: [192.0.2.$(((CUT + 1) % 3 * 16 + 17))/28]
    cluster: manager
    containers: [c$(((CUT + 1) % 3 + 1))]
networks:
  - name: blue
    subnets: [10.42.0.0/24]
    endpoints:
      - {container: c1, ip: [10.42.0.11]}
      - {container: c2, ip: [10.42.0.12]}
      - {container: c3, ip: [10.42.0.13]}
