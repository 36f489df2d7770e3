#!/bin/sh
# Stops overlayd and removes its devices and rules, except during an upgrade or downgrade.
# dpkg passes "remove" or "upgrade", rpm the number of versions that stay.
set -e
case "$1" in remove | 0) ;; *) exit 0 ;; esac
if [ -d /run/systemd/system ]; then
	if [ "$1" = remove ]; then
		# postinstall.sh reads this: dpkg calls it if the removal fails, and when the package is installed again.
		(umask 077 && mkdir -p /var/lib/overlayd)
		systemctl is-enabled overlayd.service >/var/lib/overlayd/package-removed || true
	fi
	systemctl disable --now overlayd.service
fi
overlayctl uninstall
rm -rf /run/overlayd # the unit keeps it after a stop
/usr/libexec/overlayd/forwarding restore
rm -f /usr/libexec/overlayd/last-overlayctl
