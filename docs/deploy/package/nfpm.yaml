# Contents of the .deb and the .rpm. `make package` sets VERSION, RELEASE, ARCH and BUILD, the staging folder.
name: overlayd
arch: ${ARCH}
version: ${VERSION}
release: ${RELEASE}
section: net
maintainer: The authors of overlayd
description: |
  Userspace VXLAN overlay for containers on many hosts
  overlayd connects containers on different hosts through virtual Ethernet networks.
  It finds the MTU that each path really carries and says why it drops a frame.
homepage: https://github.com/overlayd/overlayd
license: Apache-2.0
contents:
  - src: ${BUILD}/bin/*
    dst: /usr/bin/
    expand: true
  - src: /usr/bin/overlayd-cni # where Podman 5 looks for drivers
    dst: /usr/libexec/netavark/overlayd
    type: symlink
  - src: ${BUILD}/overlayd.service
    dst: /usr/lib/systemd/system/overlayd.service
    expand: true
  - src: ${BUILD}/overlayd-routes.service
    dst: /usr/lib/systemd/system/overlayd-routes.service
    expand: true
  - src: ${BUILD}/man/*
    dst: /usr/share/man/man8/
    expand: true
  - src: ${BUILD}/completion/overlayctl.bash
    dst: /usr/share/bash-completion/completions/overlayctl
    expand: true
  - src: ${BUILD}/completion/overlayctl.zsh
    dst: /usr/share/zsh/vendor-completions/_overlayctl
    expand: true
    packager: deb
  - src: ${BUILD}/completion/overlayctl.zsh
    dst: /usr/share/zsh/site-functions/_overlayctl
    expand: true
    packager: rpm
  - src: ${BUILD}/completion/overlayctl.fish
    dst: /usr/share/fish/vendor_completions.d/overlayctl.fish
    expand: true
  - src: docs/deploy/package/networkmanager.conf
    dst: /usr/lib/NetworkManager/conf.d/overlayd.conf
  - src: docs/deploy/package/networkd.network
    dst: /usr/lib/systemd/network/05-overlayd.network
  - dst: /usr/libexec/overlayd
    type: dir
  - src: docs/deploy/package/forwarding.sh
    dst: /usr/libexec/overlayd/forwarding
    file_info: {mode: 0755}
  - src: LICENSE
    dst: /usr/share/doc/overlayd/copyright
  - dst: /etc/overlayd
    type: dir
scripts:
  preinstall: docs/deploy/package/preinstall.sh
  postinstall: docs/deploy/package/postinstall.sh
  preremove: docs/deploy/package/preremove.sh
  postremove: docs/deploy/package/postremove.sh
rpm:
  compression: gzip:6 # as for the .deb; the default of 9 is slower
overrides:
  deb:
    recommends: [iproute2]
    suggests: [conntrack, curl, iputils-ping, nftables, python3, tcpdump] # for overlayctl learn
