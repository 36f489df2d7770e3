#!/bin/sh
# dpkg passes "install" and a version if that version was removed but not purged. Only this script can tell that from an upgrade, if
# the removed version left no file for postinstall.sh.
set -e
if [ "$1" = install ] && [ -n "$2" ]; then
	(umask 077 && mkdir -p /var/lib/overlayd)
	touch /var/lib/overlayd/package-removed
fi
