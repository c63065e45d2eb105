#!/bin/sh
# Stops the node when the package is removed, but not when it is upgraded.
set -e
case $1 in
remove | 0) ;; # dpkg passes an action, and rpm the number of versions that remain
*) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now cohort.service || true
fi
