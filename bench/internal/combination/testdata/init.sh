#!/bin/bash
# init.sh DISK: process 1 of a machine. DISK keeps /etc, /opt and /var/lib from one boot to the next. The machine loses power when
# the standard input ends.
set -euo pipefail
disk=$1
mount --make-rprivate /
mount -t proc proc /proc
mount -t tmpfs none /run
mount -t tmpfs none /dev/shm
mkdir -p /run/netns /run/lock
mkdir -p "$disk"/{etc,work,opt,lib}
mount -t overlay none -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work" /etc
mount --bind "$disk/opt" /opt
mount --bind "$disk/lib" /var/lib
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
rm -f /etc/resolv.conf
echo 'nameserver 192.0.2.254' >/etc/resolv.conf
ip link set lo up
echo 0 >/proc/sys/net/ipv4/ip_forward
echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
echo up
read -r || true
