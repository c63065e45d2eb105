#!/bin/sh
# Applies cohort.tmpfiles, and prints the next step. It never starts or restarts a node:
# upgrading several machines at once would lose the quorum.
set -e
case $1 in
configure | [1-9]*) ;; # dpkg passes an action, and rpm the number of installed versions
*) exit 0 ;;
esac
install -d -m 2755 -o cohort -g cohort-apps /run/cohort || true # as cohort.tmpfiles does at boot
install -d -m 755 -o cohort -g cohort /run/cohort-daemons || true
if [ -d /run/systemd/system ]; then
	systemd-tmpfiles --create cohort.conf || true
	systemctl daemon-reload || true
fi
if [ -S /var/lib/cohort/cohort.sock ] || [ -S /var/lib/cohort-gateway/cohort.sock ]; then
	echo "A running cohort node keeps its previous version. To switch in place,"
	echo "install the package on every machine, and then run this on one of them:"
	echo "  sudo cohort upgrade --all"
elif [ ! -e /etc/cohort/cohort.ini ] && [ ! -e /etc/cohort/gateway.ini ]; then
	echo "To configure a cluster, run this on one of its machines:"
	echo "  sudo cohort init --nodes ADDRESS1,ADDRESS2,ADDRESS3"
	echo "The documentation starts at /usr/share/doc/cohort/docs/essentials.md."
fi
