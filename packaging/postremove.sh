#!/bin/sh
# Even a purge keeps /etc/cohort, the data directories and the users that own them: they may hold a cluster's only
# copy of its secret or data.
set -e
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
fi
