#!/bin/bash
# Process 1 of a host. Usage: init.sh NAME DISK. DISK is a folder that lasts over a reboot.
set -eu
disk=$2
hostname "$1"
mount -t proc proc /proc

# The cgroup namespace keeps a kubelet from removing the pods of other nodes.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
	umount -l /sys/fs/cgroup
	mount -t cgroup2 none /sys/fs/cgroup
	mkdir -p /sys/fs/cgroup/init # a cgroup with processes cannot pass controllers on
	echo 1 >/sys/fs/cgroup/init/cgroup.procs
	sed 's/[a-z_]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
else
	mount -t tmpfs none /sys/fs/cgroup
	while IFS=: read -r _ controllers _; do
		case $controllers in
		'') mount --mkdir -t cgroup2 none /sys/fs/cgroup/unified ;;
		name=*) mount --mkdir -t cgroup -o "none,$controllers" none "/sys/fs/cgroup/${controllers#name=}" ;;
		*) mount --mkdir -t cgroup -o "$controllers" none "/sys/fs/cgroup/$controllers" ;;
		esac
	done <<<"$(</proc/self/cgroup)"
fi

mount -t tmpfs none /run
for dir in /var/lib /var/log /opt; do
	mkdir -p "$disk$dir"
	mount --bind "$disk$dir" $dir
done
mkdir -p "$disk/etc" "$disk/work"
mount -t overlay -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work" none /etc
if [ ! -e "$disk/etc/machine-id" ]; then
	rm -rf /etc/cni /etc/resolv.conf /etc/machine-id
	echo 'nameserver 192.0.2.254' >/etc/resolv.conf
	tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
fi

# The kubelet insists on these values, which would hold for the whole machine.
while read -r name value; do
	echo "$value" >"/run/${name##*/}"
	mount --bind "/run/${name##*/}" "/proc/sys/$name"
done <<END
kernel/keys/root_maxbytes 25000000
kernel/keys/root_maxkeys 1000000
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
vm/panic_on_oom 0
END
mount --make-rshared /

# Commands from the test start here, so that they are in the host's cgroup.
set +e
touch /run/booted
while read -r command; do eval "$command" & done
