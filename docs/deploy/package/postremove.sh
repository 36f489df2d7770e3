#!/bin/sh
# dpkg passes "purge" to delete the state and the configuration too. rpm always keeps them.
# When another version has replaced this one, dpkg passes "upgrade" and rpm a number above 0.
set -e
kept=/usr/libexec/overlayd/last-overlayctl # see postinstall.sh

systemd() { [ -d /run/systemd/system ]; }

# Older versions cannot remove this version's fast path, routes and FORWARD chain. The stop also empties the descriptor store.
downgrade() {
	state=
	if systemd; then
		state=$(systemctl is-active overlayd.service) || true
		systemctl stop overlayd.service || true # fails if the unit is masked
	fi
	$kept uninstall --fast-path-only || echo 'overlayd: the fast path of the newer version stays until the next boot' >&2
	rm $kept
	case "$state" in active | activating) systemctl start overlayd.service || true ;; esac
}

if [ "$1" = purge ]; then
	rm -rf /var/lib/overlayd /etc/overlayd
fi
if systemd; then
	systemctl daemon-reload
fi
case "$1" in upgrade | [1-9]*)
	# No release before 0.4.0 has this flag.
	[ ! -x $kept ] || /usr/bin/overlayctl init --help | grep -q -e --underlay || downgrade
	;;
esac
