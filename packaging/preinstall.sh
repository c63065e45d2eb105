#!/bin/sh
# Creates the users and groups before the package's directories, which they own, are unpacked.
set -e
getent group cohort >/dev/null || groupadd --system cohort
getent passwd cohort >/dev/null ||
	useradd --system --gid cohort --home-dir /var/lib/cohort --no-create-home --shell /usr/sbin/nologin --comment "cohort node" cohort
getent group cohort-gateway >/dev/null || groupadd --system cohort-gateway
getent passwd cohort-gateway >/dev/null ||
	useradd --system --gid cohort-gateway --home-dir /var/lib/cohort-gateway --no-create-home --shell /usr/sbin/nologin \
		--comment "cohort gateway node" cohort-gateway
# The user of daemons-uid, which can read neither the configuration nor the secrets.
getent group cohort-app >/dev/null || groupadd --system cohort-app
getent passwd cohort-app >/dev/null ||
	useradd --system --gid cohort-app --home-dir /var/lib/cohort-app --no-create-home --shell /usr/sbin/nologin \
		--comment "programs of cohort" cohort-app
# The members of this group may use the app socket. The users may have existed before the package.
getent group cohort-apps >/dev/null || groupadd --system cohort-apps
for user in cohort cohort-app; do
	usermod --append --groups cohort-apps "$user" || true # fails for a user that is not in /etc/passwd
done
