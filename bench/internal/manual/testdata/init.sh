#!/bin/bash
# Process 1 of a host. Private /run, /etc and /var/lib let commands use their default paths. All processes of the host end when
# standard input is closed.
set -euo pipefail
mount --make-rprivate /
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mkdir /run/{etc,work}
mount -t overlay none -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
rm -rf /etc/{resolv.conf,overlayd,netns,docker,cni}
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
echo up
read -r || true
