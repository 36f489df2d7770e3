name: swarm-move
about: >-
  A Docker Swarm of three hosts runs nginx in front of two services. Two hosts have an uplink of 1450 bytes behind 1:1 NAT, and
  ICMP is filtered, so large transfers hang. The stack moves to overlayd. Needs docker.io, busybox-static and nginx-light.
story: swarm-move
router:
  drop_icmp: all
hosts:
  - name: h1
    underlay: [192.0.2.1/25]
    cluster: manager
  - name: h2
    underlay: [198.51.100.1/25]
    floating: 203.0.113.2
    mtu: 1450
    cluster: worker
  - name: h3
    underlay: [198.51.100.129/25]
    floating: 203.0.113.3
    mtu: 1450
    cluster: worker
  - name: outside
    underlay: [192.0.2.129/25]
