#!/bin/bash
# cgroup.sh NAME [COMMAND...]: runs a command in a new cgroup, which it sees as the root. Without a command, it removes the cgroup.
# Two instances of systemd would otherwise share the cgroups of their units. The caller provides new mount and cgroup namespaces.
set -euo pipefail
name=$1
shift
mount --make-rprivate /
mount -t tmpfs none /sys/fs/cgroup
mount --mkdir -t cgroup -o none,name=systemd none /sys/fs/cgroup/systemd
mount --mkdir -t cgroup2 none /sys/fs/cgroup/unified
for own in /sys/fs/cgroup/{systemd,unified}/"$name"; do
	if [ $# = 0 ]; then
		find "$own" -type d -delete
	else
		mkdir "$own"
		echo 0 >"$own/cgroup.procs"
	fi
done
[ $# = 0 ] || exec unshare --cgroup "$@"
