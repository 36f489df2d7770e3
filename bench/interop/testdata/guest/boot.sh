#!/bin/bash
# boot.sh ARCH FOLDER NETNS [DEB]: boots a kernel package of Debian under qemu, and runs FOLDER/root/test/run.sh in it. ARCH is amd64
# or arm64. The default is Debian 12's newest Linux 6.1, which apt downloads. Nothing is installed. The guest has no disk. Its two
# virtio-net cards use the TAP devices card0 and card1 of the network namespace NETNS.
# The console goes to standard output. Its last line is "exit code N".
set -euo pipefail
arch=$1 netns=$3 deb=${4:+$(readlink -f "$4")}
cd "$2"
mkdir -p root/{bin,sbin,dev,etc,proc,run,sys,tmp}
apt=(-qq -o APT::Sandbox::User=root)

# The guest's shell is dash, because that of busybox prefers its own ip.
case $arch in
amd64)
	machine=(qemu-system-x86_64 -cpu max -smp 2) console=ttyS0 source=x86
	cp "$(command -v busybox)" root/bin
	for program in dash ip wg; do
		path=$(command -v $program)
		cp "$path" root/bin
		ldd "$path" | grep -o '/[^ ]*' | xargs cp --dereference --parents --target-directory root
	done
	cp --parents /usr/lib/cni/{ptp,host-local,portmap} root # they need no further libraries
	;;
arm64)
	machine=(qemu-system-aarch64 -machine virt -cpu neoverse-n1 -smp 1) console=ttyAMA0 source=arm64
	# With lists of its own, apt downloads for arm64 and leaves this machine's architectures alone.
	mkdir -p apt/{lists,archives}/partial
	touch apt/status
	apt+=(-o APT::Architecture=arm64 -o APT::Architectures=arm64
		-o "Dir::Cache=$PWD/apt" -o "Dir::State::lists=$PWD/apt/lists" -o "Dir::State::status=$PWD/apt/status")
	apt-get "${apt[@]}" update
	apt-get "${apt[@]}" install --download-only --no-install-recommends busybox-static dash iproute2 wireguard-tools containernetworking-plugins
	for package in apt/archives/*.deb; do dpkg-deb --extract "$package" programs; done
	cp programs/{bin/{busybox,dash,ip},usr/bin/wg} root/bin
	(cd programs && cp -a --parents lib/ld-linux-* {,usr/}lib/aarch64-linux-gnu/l*.so* usr/lib/cni/{ptp,host-local,portmap} ../root)
	;;
esac
ln -s dash root/bin/sh
ln -s /bin/busybox root/sbin/modprobe

if [ -z "$deb" ]; then
	package=$(apt-cache "${apt[@]}" search --names-only "^linux-image-6\.1\.0-[0-9]+-cloud-$arch\$" | cut -d' ' -f1 | sort -V | tail -n 1)
	if [ -z "$package" ]; then
		echo 'apt knows no Linux 6.1: run apt-get update on Debian 12, or set OVERLAYD_KERNEL to a linux-image package' >&2
		exit 1
	fi
	apt-get "${apt[@]}" download "$package"
	deb=$(echo "$package"_*.deb)
fi
dpkg-deb --extract "$deb" kernel
modules=$(find kernel -type d -path '*/lib/modules/*' -prune)
version=${modules##*/}

# The kernel loads modules on demand, as on a real host.
to=$PWD/root/lib/modules/$version
mkdir -p "$to"
(cd "$modules" && cp -r --parents kernel/{net,lib,crypto} "kernel/arch/$source/crypto" kernel/drivers/virtio \
	kernel/drivers/net/{dummy,net_failover,tun,veth,virtio_net,vxlan,wireguard}* modules.* "$to")
busybox depmod -b root "$version"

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
echo "Linux $(uname -rm)"
sh /test/run.sh
echo "exit code $?"
echo 0 >/proc/sys/kernel/printk
poweroff -f
X
chmod +x root/init
(cd root && find . | busybox cpio -o -H newc 2>/dev/null) >initrd

# A warning of the kernel ends the run, with its stack trace.
exec ip netns exec "$netns" "${machine[@]}" -nodefaults -nic none -display none -serial stdio -no-reboot -accel tcg -m 2G \
	-netdev tap,id=card0,ifname=card0,script=no,downscript=no -device virtio-net-pci,netdev=card0,mac=02:00:00:00:00:10,romfile= \
	-netdev tap,id=card1,ifname=card1,script=no,downscript=no -device virtio-net-pci,netdev=card1,mac=02:00:00:00:00:11,romfile= \
	-kernel "kernel/boot/vmlinuz-$version" -initrd initrd \
	-append "console=$console quiet loglevel=4 panic=-1 panic_on_warn=1 mitigations=off" </dev/null
