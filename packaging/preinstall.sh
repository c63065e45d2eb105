#!/bin/sh
# Creates the user and group before the package's directories, which they own, are unpacked.
set -e
getent group cohort >/dev/null || groupadd --system cohort
getent passwd cohort >/dev/null ||
	useradd --system --gid cohort --home-dir /var/lib/cohort --no-create-home --shell /usr/sbin/nologin --comment "cohort node" cohort
