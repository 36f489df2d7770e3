#!/bin/sh
# Enables and starts overlayd after an installation, and restarts it after an upgrade.
# rpm passes the number of installed versions. dpkg passes "configure" and the last configured version, even if that has been removed
# since: preremove.sh and preinstall.sh record a removal in a file.
set -e
removed=/var/lib/overlayd/package-removed

installed() { [ "$1" = 1 ] || { [ "$1" = configure ] && { [ -z "$2" ] || [ -e $removed ]; }; }; }
masked() { systemctl is-enabled overlayd.service 2>/dev/null | grep -q ^masked; }

# After a downgrade, postremove.sh needs this version's overlayctl. rpm runs no script of this version before it replaces the files.
# The copy of 0.3.0 has another name, because rpm runs that version's script first.
kept=/usr/libexec/overlayd/last-overlayctl
ln -f /usr/bin/overlayctl $kept 2>/dev/null || cp -f /usr/bin/overlayctl $kept
rm -f /usr/libexec/overlayd/overlayctl

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	if installed "$@"; then
		/usr/libexec/overlayd/forwarding save
		masked || systemctl enable --now overlayd.service
	elif [ "$1" = abort-remove ] && grep -qsx enabled $removed; then
		systemctl enable --now overlayd.service
	else
		# Containers keep their interfaces meanwhile. A service that an operator has stopped stays stopped.
		masked || systemctl try-restart overlayd.service
	fi
fi
rm -f $removed
