name: own-vtep
about: The student's program on h1 joins the kernel's VXLAN device and overlayd.
hosts:
  - name: h1
    underlay: [192.0.2.1/24]
    # A veth leaves inner checksums unfinished, and a UDP socket cannot tell the program so.
    offloads: {checksum: off}
  - name: h2
    underlay: [198.51.100.1/24]
  - name: h3
    underlay: [203.0.113.1/24]
networks:
  - name: blue
    vni: $VNI
    subnets: [10.$NET.0.0/24]
    members: {h1: kernel, h2: kernel, h3: overlayd}
