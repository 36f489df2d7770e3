#!/bin/busybox sh
# shellcheck shell=dash
# Process 1 of the guest that boot.sh starts.
set -e

# In the initramfs, it builds the root from the shared folders, and starts again there.
if [ ! -e /test ]; then
	/bin/busybox --install -s /bin
	mount -t proc proc /proc
	modprobe -a virtio_pci virtiofs overlay
	mkdir /share /changes /new
	mount -t virtiofs share /share
	mount -t tmpfs changes /changes
	writable() {
		mkdir -p "/changes/$1/files" "/changes/$1/work" "$2"
		mount -t overlay -o "lowerdir=/share/$1,upperdir=/changes/$1/files,workdir=/changes/$1/work" "$1" "$2"
	}
	writable root /new
	writable source /new/source
	writable test /new/test
	writable modules /new/usr/lib/modules
	mkdir -p /new/guest/bin /new/dev /new/proc /new/run /new/sys /new/tmp
	cp /init /path /new/guest
	cp /bin/busybox /new/guest/bin
	umount /proc
	exec switch_root /new /guest/bin/busybox sh /guest/init
fi

# busybox supplies the programs that the root lacks.
/guest/bin/busybox --install -s /guest/bin
read -r path </guest/path
export PATH="$path:/guest/bin" HOME=/root

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 none /sys/fs/cgroup
mount -t devtmpfs dev /dev
mkdir /dev/pts /dev/shm
mount -t devpts devpts /dev/pts
for folder in /dev/shm /run /tmp; do mount -t tmpfs none $folder; done
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
sed 's/[a-z_]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control

# The kernel loads modules on demand, as on a real host.
ln -sf /guest/bin/busybox /sbin/modprobe
modprobe -a tun virtio_net # udev would
# The hosts of a test are namespaces. As on a real host, their containers have to inherit IP forwarding: Docker's balancers need it.
echo 3 >/proc/sys/net/core/devconf_inherit_init_net
hostname guest
ip link set lo up

# Docker, overlayd and the tests are Go programs, and the guest has more memory than CPU time.
export GOGC=400
# Their runtime polls every 20 us, and each context switch empties qemu's caches. All processes inherit this slack.
echo 2000000 >/proc/self/timerslack_ns

set +e
echo "Linux $(uname -rm)"
/bin/sh /test/run.sh
echo "exit code $?"
echo 0 >/proc/sys/kernel/printk
poweroff -f
