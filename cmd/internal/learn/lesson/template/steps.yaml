# The student passes these one after the other. A step has an answer, or checks.
steps:
  - title: Find the difference
    ask: Which VNI does h2 use?
    answer: $WRONG
    mistakes:
      - {answer: $VNI, say: That is the VNI of h1.}
    hints:
      - Compare the device `blue0` on both hosts.
      - "`on h2 ip -d link show blue0` shows the VNI after the word `id`."
    solution: |
      on h2 ip -d link show blue0
      answer $WRONG
    explain: Both ends of a VXLAN network must use the same VNI.

  - title: Fix it
    ask: Make the overlay work again. Leave h1 as it is.
    check:
      - ping: {from: h1, to: h2}
      - tcp: {from: h1, to: h2}
      - unchanged: h1
        hints: Other hosts rely on the VNI of h1. Run `reset`, and change h2.
    hints:
      - The VNI of a device is fixed. Delete the device, and add it again.
    solution: |
      on h2 ip link del blue0
      on h2 ip link add blue0 up mtu 1450 type vxlan id $VNI remote 192.0.2.1 dstport 4789
      on h2 ip address add 10.42.0.2/24 dev blue0
    wrong: # `overlayctl learn test` proves that the checks reject each of these
      - title: change h1 instead
        run: |
          on h1 ip link del blue0
          on h1 ip link add blue0 up mtu 1450 type vxlan id $WRONG remote 198.51.100.1 dstport 4789
          on h1 ip address add 10.42.0.1/24 dev blue0
