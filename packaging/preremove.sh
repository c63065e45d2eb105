#!/bin/sh
# Stops the nodes when the package is removed, but not when it is upgraded.
set -e
case $1 in
remove | 0) ;; # dpkg passes an action, and rpm the number of versions that remain
*) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now cohort-gateway.service || true # first, because it needs a quorum to leave the cluster
	systemctl disable --now cohort.service || true
fi
