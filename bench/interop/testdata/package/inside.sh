# Installs the package, has two containers talk through an upgrade, crashes the daemon, removes the package, installs it again and
# purges it. The first step that fails ends it.
set -euxo pipefail

# host prints what overlayd could leave on the host.
host() {
	ip -o link | awk '{ print $2 }'
	tc filter show dev eth0 ingress
	ip netns | cut -d " " -f 1 # the kernel keeps the ID of a namespace for as long as that exists
	nft list tables
	grep . /proc/sys/net/ipv[46]/conf/{all,default,eth0}/{forwarding,accept_r*,*_redirects}
	find /etc /var/lib /usr/bin /usr/lib/cni /usr/libexec /opt /run -name '*overlayd*' 2>/dev/null | grep -v '/dpkg/\|/systemd/' || true
}

# await CONDITION waits until a shell command succeeds.
await() { timeout 60 sh -c "until $1; do sleep 0.2; done"; }

# service_is ACTIVE [ENABLED] compares what systemctl is-active and is-enabled print.
service_is() {
	[ "$(systemctl is-active overlayd)" = "$1" ]
	[ $# = 1 ] || [ "$(systemctl is-enabled overlayd)" = "$2" ]
}

# classic configures filters that tc can show, and a peer, so that eth0 gets one.
classic() {
	echo '{data_dir: /var/lib/overlayd, disable: [tcx], networks: [{name: own, vni: 7, device: own0, peers: [192.0.2.2]}]}' >/etc/overlayd/overlayd.yaml
}

# older_cluster has the older daemon create the cluster. One that this version creates has no way back.
older_cluster() {
	dpkg-deb --extract /out/older.deb /out/older
	systemctl stop overlayd
	/out/older/usr/bin/overlayd --socket /run/older.sock --data-dir /var/lib/overlayd &
	await 'overlayctl --socket /run/older.sock status'
	overlayctl --socket /run/older.sock init --advertise 192.0.2.1
	kill $!
	wait $!
	systemctl start overlayd
}

# downgrade NEW OLD runs the commands that install this version and the older one.
downgrade() {
	local state card
	card=$(ip -n c1 -o link show eth0)
	for state in active inactive; do
		classic
		systemctl restart overlayd
		await 'tc filter show dev eth0 ingress | grep overlayd_'
		rm /etc/overlayd/overlayd.yaml
		[ $state = active ] || systemctl stop overlayd
		tc filter show dev eth0 ingress | grep overlayd_
		$2
		service_is $state
		[ -z "$(tc filter show dev eth0 ingress; ls /usr/libexec/overlayd/last-overlayctl 2>/dev/null)" ]
		if [ $state = active ]; then
			ss -Hulpn 'sport = 4789' | grep "pid=$(systemctl show -P MainPID overlayd),"
			[ "$(systemctl show -P NFileDescriptorStore overlayd)" = 0 ]
		else
			if ip -o link | grep ': ovl-'; then exit 1; fi
		fi
		$1
		service_is $state
	done
	systemctl start overlayd
	[ "$(ip -n c1 -o link show eth0)" = "$card" ]
}

ip link set lo up
ip link add eth0 type veth peer name wire
ip link set wire up
ip address add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip netns add c1
ip netns add c2
echo 0 >/proc/sys/net/ipv4/ip_forward
# These files are a copy of the machine's, where somebody may have used overlayd. The purge would remove those leftovers too.
rm -rf /var/lib/overlayd /etc/overlayd {/etc/cni/net.d,/opt/cni/config,/opt/cni/bin,/usr/lib/cni}/*overlayd*
host >/out/before
rm -f /var/lib/man-db/auto-update # or each installation updates the index of manual pages

apt-get install -y --no-install-recommends /out/overlayd.deb
systemctl is-active overlayd
systemctl is-enabled overlayd
version=$(dpkg-query --show --showformat '${source:Upstream-Version}' overlayd)
[ "$(overlayctl version | awk '{ print $2 }' | xargs)" = "v$version v$version" ]
[ "$(rpm --query --package --queryformat '%{VERSION}' /out/overlayd.rpm)" = "$version" ]
for program in overlayd overlayctl overlayd-cni overlayd-swarm; do
	$program --version | grep -F "$program v$version "
done
# Packages up to release 0.3.0 have the version 0.0.0, or 0.0.0~TIME-COMMIT if they were built from git.
dpkg --compare-versions "$version" gt 0.0.0
older_cluster
overlayctl network create blue --subnet 10.42.0.0/24 --subnet fd00:42::/64
overlayctl endpoint add blue --netns c1 --name one --ip 10.42.0.11
overlayctl endpoint add blue --netns c2 --name two --ip 10.42.0.12
grep -x 2 /proc/sys/net/ipv4/ip_forward
overlayctl cni install blue
/usr/libexec/netavark/overlayd info # as Podman does
[ -x /usr/bin/overlayd-swarm ]
zgrep -q 'overlayctl join' /usr/share/man/man8/overlayd.8.gz

ip netns exec c1 ping -i 0.2 10.42.0.12 >/out/ping &
ping=$!
until grep -q 'icmp_seq=3 ' /out/ping; do sleep 0.1; done
first=$(systemctl show -p MainPID overlayd)
apt-get install -y --reinstall --no-install-recommends /out/overlayd.deb
[ "$first" != "$(systemctl show -p MainPID overlayd)" ]
overlayctl endpoint ls
ip netns exec c2 ping -c 3 -W 5 10.42.0.11
kill -INT "$ping"
wait "$ping" || true
grep ' 0% packet loss' /out/ping

# systemd restarts overlayd after a crash and after a signal that it counts as clean, but not after a configuration error.
for signal in SEGV HUP; do
	pid=$(systemctl show -P MainPID overlayd)
	kill -$signal "$pid"
	await "[ ! -e /proc/$pid ] && systemctl is-active overlayd"
done
echo 'vni: 42' >/etc/overlayd/overlayd.yaml
systemctl restart overlayd || true
await 'systemctl is-failed overlayd'
[ "$(systemctl show -P ExecMainStatus overlayd)" = 2 ]
rm /etc/overlayd/overlayd.yaml
systemctl start overlayd
for unit in docker podman-restart containerd crio nomad; do
	systemctl show -P Before overlayd | grep -w $unit.service
done

downgrade 'dpkg --install /out/overlayd.deb' 'dpkg --install /out/older.deb'

# A package that is removed and installed again runs, also if the script of release e12dd05 has removed it.
dpkg --remove overlayd
service_is inactive
dpkg --install /out/overlayd.deb
service_is active enabled
overlayctl network inspect blue
cp /out/preremove-e12dd05.sh /var/lib/dpkg/info/overlayd.prerm
dpkg --remove overlayd
dpkg --install /out/overlayd.deb
service_is active enabled

# A removal that fails leaves the service running.
ln -s /bin/false /usr/local/bin/overlayctl
if dpkg --remove overlayd; then exit 1; fi
rm /usr/local/bin/overlayctl
service_is active enabled

# An upgrade does not start a service that the operator has disabled, and an installation does not start a masked one.
systemctl disable --now overlayd
dpkg --install /out/overlayd.deb
service_is inactive disabled
systemctl mask overlayd
dpkg --remove overlayd
dpkg --install /out/overlayd.deb
service_is inactive masked
systemctl unmask overlayd
classic
systemctl start overlayd
overlayctl endpoint add blue --netns c1 --name again

apt-get purge -y overlayd
for _ in {1..300}; do # the kernel removes the devices of a namespace with a delay
	if host | cmp -s /out/before; then break; fi
	sleep 0.1
done
host | diff /out/before -

# The .rpm, on a host where something that came later needs forwarding.
rpm --install --nodeps /out/overlayd.rpm
systemctl disable --now overlayd
rpm --reinstall --nodeps /out/overlayd.rpm # which runs the scripts as an upgrade does
service_is inactive disabled
rpm --erase overlayd
rpm --install --nodeps /out/overlayd.rpm
service_is active enabled
older_cluster
overlayctl network create blue --subnet 10.42.0.0/24
overlayctl endpoint add blue --netns c1
downgrade 'rpm --upgrade --oldpackage --nodeps /out/overlayd.rpm' 'rpm --upgrade --oldpackage --nodeps /out/older.rpm'
ip link add docker0 type bridge
echo 1 >/proc/sys/net/ipv4/ip_forward # as Docker does
rpm --erase overlayd
[ "$(systemctl is-active overlayd)" = inactive ]
timeout 30 sh -c 'while ip -n c1 -o link show type veth | grep .; do sleep 0.1; done'
grep -x 1 /proc/sys/net/ipv4/ip_forward
