#!/bin/sh
# Creates the user and groups before the package's directories, which they own, are unpacked.
set -e
getent group cohort >/dev/null || groupadd --system cohort
getent passwd cohort >/dev/null ||
	useradd --system --gid cohort --home-dir /var/lib/cohort --no-create-home --shell /usr/sbin/nologin --comment "cohort node" cohort
# The members of this group may use the app socket.
getent group cohort-apps >/dev/null || groupadd --system cohort-apps
usermod --append --groups cohort-apps cohort || true # fails for a user that is not in /etc/passwd
