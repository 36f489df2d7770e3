#!/bin/sh
# forwarding save|restore: overlayd turns on IP forwarding for its containers. The package saves the settings when it is
# installed, and restores them when it is removed.
set -e
saved=/var/lib/overlayd/before-install

devices() { sed -n 's/^ *\([^: ]*\):.*/\1/p' /proc/net/dev | grep -v '^ov[hl]-\|^overlayd-'; }
configured() { cat /etc/sysctl.conf /etc/sysctl.d/*.conf /run/sysctl.d/*.conf /usr/lib/sysctl.d/*.conf 2>/dev/null | grep '^[^#;]*forward' || true; }

case "$1" in
save)
	(umask 077 && mkdir -p $saved)
	{ devices && configured; } >$saved/host
	# The settings for all devices come first, because they overwrite the per-device settings.
	cd /proc/sys/net
	grep -sH . ipv4/ip_forward ipv6/conf/all/forwarding ipv4/conf/all/*_redirects >$saved/settings || true
	grep -sH . ipv[46]/conf/*/forwarding ipv6/conf/*/accept_ra | grep -v /all/ >>$saved/settings || true
	;;
restore)
	[ -f $saved/settings ] || exit 0
	# Docker, a VPN or a virtual machine that was installed later may rely on forwarding.
	if new=$({ devices && configured; } | grep -m1 -vxFf $saved/host); then
		echo "overlayd leaves IP forwarding as it is, because this is new on the host and may need it: $new"
	else
		while IFS=: read -r name value; do
			file=/proc/sys/net/$name
			[ ! -w "$file" ] || [ "$(cat "$file")" = "$value" ] || echo "$value" >"$file"
		done <$saved/settings
	fi
	rm -r $saved
	;;
esac
