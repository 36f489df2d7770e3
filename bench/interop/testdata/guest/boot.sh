#!/bin/bash
# boot.sh FOLDER NETNS [DEB]: boots a kernel package of Debian under qemu, and runs FOLDER/root/test/run.sh in it. The default is
# Debian 12's newest Linux 6.1, which apt downloads. Nothing is installed. The guest has no disk. Its two virtio-net
# cards use the TAP devices card0 and card1 of the network namespace NETNS.
# The console goes to standard output. Its last line is "exit code N".
set -euo pipefail
deb=${3:+$(readlink -f "$3")}
cd "$1"
if [ -z "$deb" ]; then
	package=$(apt-cache search --names-only '^linux-image-6\.1\.0-[0-9]+-cloud-amd64$' | cut -d' ' -f1 | sort -V | tail -n 1)
	if [ -z "$package" ]; then
		echo 'apt knows no Linux 6.1: run apt-get update on Debian 12, or set OVERLAYD_KERNEL to a linux-image package' >&2
		exit 1
	fi
	apt-get -qq -o APT::Sandbox::User=root download "$package"
	deb=$(echo "$package"_*.deb)
fi
dpkg-deb --extract "$deb" kernel
modules=$(find kernel -type d -path '*/lib/modules/*' -prune)
version=${modules##*/}

# The kernel loads modules on demand, as on a real host.
mkdir -p root/{bin,sbin,dev,etc,proc,run,sys,tmp,"lib/modules/$version"}
to=$PWD/root/lib/modules/$version
(cd "$modules" && cp -r --parents kernel/{net,lib,crypto} kernel/arch/x86/crypto kernel/drivers/virtio \
	kernel/drivers/net/{dummy,net_failover,tun,veth,virtio_net,vxlan,wireguard}* modules.* "$to")
busybox depmod -b root "$version"
cp "$(command -v busybox)" root/bin
ln -s /bin/busybox root/sbin/modprobe
# The shell is dash, because that of busybox prefers its own ip.
for program in dash ip wg; do
	path=$(command -v $program)
	cp "$path" root/bin
	ldd "$path" | grep -o '/[^ ]*' | xargs cp --dereference --parents --target-directory root
done
cp --parents /usr/lib/cni/{ptp,host-local,portmap} root # they need no further libraries
ln -s dash root/bin/sh

cat >root/init <<'X'
#!/bin/sh
export PATH=/bin:/sbin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
modprobe -a tun virtio_pci virtio_net # udev would
ip link set lo up
echo "Linux $(uname -r)"
sh /test/run.sh
echo "exit code $?"
echo 0 >/proc/sys/kernel/printk
poweroff -f
X
chmod +x root/init
(cd root && find . | busybox cpio -o -H newc 2>/dev/null) >initrd

# A warning of the kernel ends the run, with its stack trace.
exec ip netns exec "$2" qemu-system-x86_64 -nodefaults -nic none -display none -serial stdio -no-reboot -accel tcg -cpu max -smp 2 -m 2G \
	-netdev tap,id=card0,ifname=card0,script=no,downscript=no -device virtio-net-pci,netdev=card0,mac=02:00:00:00:00:10,romfile= \
	-netdev tap,id=card1,ifname=card1,script=no,downscript=no -device virtio-net-pci,netdev=card1,mac=02:00:00:00:00:11,romfile= \
	-kernel "kernel/boot/vmlinuz-$version" -initrd initrd \
	-append 'console=ttyS0 quiet loglevel=4 panic=-1 panic_on_warn=1 mitigations=off' </dev/null
