#!/bin/bash
set -eu
usage() {
	cat >&2 << 'END'
fault breaks the network of the place that it runs in, and prints the commands that repair it.

  fault drop HOOK MATCH...          drop packets; HOOK is prerouting, input, forward or output, and MATCH is in nft's syntax
  fault reject HOOK MATCH...        the same, with an ICMP error
  fault loss HOOK PERCENT MATCH...  drop some of them at random
  fault dead-path HOOK MATCH...     drop UDP from half of the source ports, as one dead path of two does
  fault iptables CHAIN RULE...      insert a rule; also iptables-legacy
  fault link-down DEVICE
  fault mtu DEVICE BYTES
  fault mac DEVICE MAC
  fault route ROUTE...              add a route, such as: blackhole 192.0.2.7
  fault vpn PREFIX                  route a prefix into a device that leads nowhere
  fault static-arp DEVICE ADDRESS MAC
  fault sysctl PATH VALUE           PATH is below /proc/sys/net, such as ipv4/conf/all/rp_filter
END
	exit 2
}

repair() { printf '%q ' "$@"; echo; }

# filter HOOK RULE
filter() {
	nft "table inet site { chain $1 { type filter hook $1 priority 0; $2; }; }"
	repair nft 'add table inet site; delete table inet site'
}

# The kernel deletes the routes of a device that goes down.
routes() { ip -4 route show dev "$1" | sed -n "/via/s|.*|ip route replace & dev $1|p"; }

setting() { [[ $(ip link show "$1") =~ $2\ ([^ ]+) ]] && echo "${BASH_REMATCH[1]}"; }

[ $# -ge 2 ] || usage
kind=$1
shift
case $kind:$# in
drop:* | reject:*) filter "$1" "${*:2} $kind" ;;
loss:1) usage ;;
loss:*) filter "$1" "${*:3} numgen random mod 100 < $2 drop" ;;
dead-path:*) filter "$1" "${*:2} udp sport & 1 == 1 drop" ;;
iptables:* | iptables-legacy:*)
	"$kind" -w -I "$@"
	repair "$kind" -w -D "$@"
	;;
link-down:1)
	repair ip link set "$1" up
	routes "$1"
	ip link set "$1" down
	;;
mtu:2)
	repair ip link set "$1" mtu "$(setting "$1" mtu)"
	ip link set "$1" mtu "$2"
	;;
mac:2)
	repair ip link set "$1" address "$(setting "$1" link/ether)"
	ip link set "$1" address "$2"
	;;
route:*)
	ip route add "$@"
	repair ip route del "$@"
	;;
vpn:1)
	ip link add tun0 up type veth peer name tun1
	ip link set tun1 up
	ip route add "$1" dev tun0
	repair ip link del tun0
	;;
static-arp:3)
	ip neighbour replace "$2" lladdr "$3" dev "$1" nud permanent
	repair ip neighbour del "$2" dev "$1"
	;;
sysctl:2)
	printf 'echo %q > %q\n' "$(< "/proc/sys/net/$1")" "/proc/sys/net/$1"
	echo "$2" > "/proc/sys/net/$1"
	;;
*) usage ;;
esac
