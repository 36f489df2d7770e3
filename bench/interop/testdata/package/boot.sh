#!/bin/bash
# boot.sh FOLDER: boots systemd on a copy of this machine's files, in namespaces of its own, and runs FOLDER/out/inside.sh there.
# What that prints is in FOLDER/out/log; systemd exits with its exit code.
set -euo pipefail
folder=$1 root=$1/root
mount --make-rprivate /
mkdir -p "$root" "$folder/upper" "$folder/out"
mount -t tmpfs none "$folder/upper"
mkdir "$folder/upper/files" "$folder/upper/work"
mount -t overlay none -o "lowerdir=/,upperdir=$folder/upper/files,workdir=$folder/upper/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys" # which tells udev and its like that the devices are not theirs
mount -t tmpfs none "$root/sys/fs/cgroup"
mkdir "$root/sys/fs/cgroup/systemd" "$root/sys/fs/cgroup/unified"
if mount -t cgroup -o none,name=systemd none "$root/sys/fs/cgroup/systemd" 2>/dev/null; then
	mount -t cgroup2 none "$root/sys/fs/cgroup/unified"
else # this machine has only cgroup v2, and a cgroup namespace cannot create another hierarchy
	mount -t cgroup2 none "$root/sys/fs/cgroup"
fi
mount --rbind /dev "$root/dev"
[ ! -e "$root/dev/console" ] || mount --bind /dev/null "$root/dev/console" # systemd would write into a guest's test log
mount -t tmpfs none "$root/run"
mount -t tmpfs none "$root/tmp"
mkdir "$root/out"
mount --bind "$folder/out" "$root/out"

units=$root/etc/systemd/system
for unit in timers.target systemd-sysctl.service systemd-modules-load.service systemd-tmpfiles-clean.service network-online.target docker.socket; do
	ln -sf /dev/null "$units/$unit"
done
cat >"$units/try.service" <<X
[Service]
Type=oneshot
Environment=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ExecStart=/bin/bash /out/inside.sh
ExecStopPost=/bin/sh -c 'exec systemctl exit \$EXIT_STATUS'
StandardOutput=file:/out/log
StandardError=file:/out/log
X
cat >"$units/try.target" <<X
[Unit]
Requires=basic.target
After=basic.target
Wants=try.service
X
cd "$root"
exec chroot . env container=test /lib/systemd/systemd --unit=try.target --log-target=null --show-status=0 </dev/null
