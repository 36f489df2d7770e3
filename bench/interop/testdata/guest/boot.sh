#!/bin/bash
# boot.sh ARCH SUITE FOLDER NETNS [DEB]: boots Debian's kernel under qemu, and runs FOLDER/test/run.sh in it. ARCH is amd64 or arm64,
# and SUITE a release such as bookworm. DEB is a kernel package to boot in place of the release's newest. Nothing is installed.
#
# The guest has no disk. It reads this machine's files, or Debian's packages for arm64, and keeps its changes in memory. FOLDER/test
# is its /test, and the repository its /source. Its two virtio-net cards use the TAP devices card0 and card1 of the network
# namespace NETNS.
#
# The script needs mount and PID namespaces of its own. The console goes to standard output. Its last line is "exit code N".
set -euo pipefail
arch=$1 suite=$2 netns=$4 deb=${5:+$(readlink -f "$5")}
here=$(dirname "$(readlink -f "$0")")
repository=$(readlink -f "$here/../../../..")
cd "$3"

debian() { "$repository/.ci/debian-apt" "$suite" "$arch" "$@"; }

# unpack FOLDER SUITE ARCH PACKAGE...: puts the files of Debian's packages, and of all that they depend on, into a new folder.
unpack() (
	mkdir "$1"
	cd "$1"
	"$repository/.ci/debian-apt" "$2" "$3" apt-get install --download-only --no-install-recommends "${@:4}" >/dev/null
	for folder in bin sbin lib; do
		mkdir -p usr/$folder
		ln -s usr/$folder $folder
	done
	for package in apt/archives/*.deb; do
		dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink
	done
)

case $arch in
amd64)
	emulator=qemu-system-x86_64 emulator_package=qemu-system-x86
	# qemu emulates AVX and five-level paging slowly, and this CPU has neither.
	machine=(-cpu Westmere -smp 2) console=ttyS0
	programs=/ busybox=$(command -v busybox) path=$PATH
	;;
arm64)
	emulator=qemu-system-aarch64 emulator_package=qemu-system-arm
	machine=(-machine virt -cpu neoverse-n1 -smp 2) console=ttyAMA0
	programs=$PWD/programs busybox=$PWD/programs/bin/busybox path=/usr/sbin:/usr/bin
	unpack programs "$suite" "$arch" busybox-static dash iproute2 wireguard-tools containernetworking-plugins
	;;
esac

# Debian 12's qemu can keep running code that the guest's other CPU has patched. The kernel then dies with "Oops: int3" when a
# tracepoint is switched. So qemu comes from Debian 13, with that release's loader and libraries.
unpack qemu trixie "$(dpkg --print-architecture)" "$emulator_package"
libraries=$PWD/qemu/usr/lib/$(uname -m)-linux-gnu
qemu=("$libraries"/ld-linux-*.so.? --library-path "$libraries" "qemu/usr/bin/$emulator" -L qemu/usr/share/qemu -L qemu/usr/share/seabios)

if [ -z "$deb" ]; then
	package=$(debian apt-cache depends "linux-image-cloud-$arch" | sed -n 's/^ *Depends: \(linux-image-[0-9]\)/\1/p' | sort -V | tail -n 1)
	debian apt-get download "$package"
	deb=$(echo "$package"_*.deb)
fi
dpkg-deb --extract "$deb" kernel
modules=$(find kernel -type d -path '*/lib/modules/*' -prune)
version=${modules##*/}
busybox depmod -b "${modules%/lib/modules/*}" "$version"

# The initramfs has only what mounts the rest.
mkdir -p initramfs/{bin,dev,proc,sys} "initramfs/lib/modules/$version"
cp "$busybox" initramfs/bin
cp "$here/init.sh" initramfs/init
echo "$path" >initramfs/path
(cd "$modules" && cp -r --parents kernel/drivers/virtio kernel/fs/{fuse,overlayfs} modules.* "$OLDPWD/initramfs/lib/modules/$version")
(cd initramfs && find . | busybox cpio -o -H newc 2>/dev/null) >initrd

share() { mount --mkdir --bind -o ro "$1" "share/$2"; }
share "$programs" root
share "$repository" source
share test test
share "${modules%/*}" modules
# virtiofsd gets a /run of its own, because it leaves a lock file there.
unshare --mount sh -c 'mount -t tmpfs none /run && exec "$@"' sh \
	/usr/lib/qemu/virtiofsd --socket-path=share.sock -o "source=$PWD/share" -o cache=always -o sandbox=chroot -o log_level=err \
	2> >(grep -v 'poll revents' >&2) &
until [ -S share.sock ]; do
	kill -0 $!
	sleep 0.1
done

# Emulation reads the guest's memory and qemu's own tables at random, so both get huge pages where this kernel has them.
memory=6G
mkdir memory
mount -t tmpfs -o size=$memory,huge=always none memory 2>/dev/null || mount -t tmpfs -o size=$memory none memory
export GLIBC_TUNABLES=glibc.malloc.hugetlb=1

# virtiofsd writes to the guest's memory without qemu's knowledge, so qemu would keep running the code that a page held before.
# The kernel therefore clears each new page, which qemu does notice.
options="console=$console quiet loglevel=4 init_on_alloc=1"
# A warning of the kernel ends the run, with its stack trace.
options+=' panic=-1 panic_on_warn=1'
# These only make emulation faster.
options+=' mitigations=off norandmaps audit=0 tsc=reliable'

ip netns exec "$netns" "${qemu[@]}" "${machine[@]}" -nodefaults -nic none -display none -serial stdio -no-reboot -accel tcg,tb-size=2048 \
	-m $memory -object memory-backend-file,id=memory,mem-path=memory,align=2M,size=$memory,share=on -machine memory-backend=memory \
	-chardev socket,id=share,path=share.sock -device vhost-user-fs-pci,chardev=share,tag=share \
	-netdev tap,id=card0,ifname=card0,script=no,downscript=no -device virtio-net-pci,netdev=card0,mac=02:00:00:00:00:10,romfile= \
	-netdev tap,id=card1,ifname=card1,script=no,downscript=no -device virtio-net-pci,netdev=card1,mac=02:00:00:00:00:11,romfile= \
	-kernel "kernel/boot/vmlinuz-$version" -initrd initrd -append "$options" </dev/null
