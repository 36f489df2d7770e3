#!/bin/sh
# Stops overlayd and removes what it leaves for containers, but not when another version follows.
# dpkg passes "remove" or "upgrade", rpm the number of versions that stay.
set -e
case "$1" in remove | 0) ;; *) exit 0 ;; esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now overlayd.service
fi
overlayctl uninstall
/usr/libexec/overlayd/forwarding restore
