#!/bin/sh
# Prints the directory of a minimal Debian system with systemd, and builds it first unless it is cached. That takes
# about a minute. The units that would change the host's kernel are masked.
set -eu
root=/var/cache/cohort-e2e/systemd-$(sha256sum <"$0" | cut -c 1-12)
mkdir -p "${root%/*}"
exec 9>"$root.lock"
flock 9
if [ ! -d "$root" ]; then
	new=$(mktemp -d "$root.XXXXXX")
	chmod 755 "$new"
	# In its own mount namespace, an interrupted debootstrap leaves nothing mounted.
	unshare --mount debootstrap --variant=minbase --include=systemd,dbus,procps bookworm "$new" >&2
	rm "$new"/var/cache/apt/archives/*.deb
	for unit in systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service systemd-random-seed.service \
		systemd-pstore.service systemd-remount-fs.service systemd-logind.service console-getty.service \
		getty-static.service systemd-timesyncd.service getty.target timers.target proc-sys-fs-binfmt_misc.automount \
		sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount dev-hugepages.mount \
		sys-fs-fuse-connections.mount; do
		ln -sf /dev/null "$new/etc/systemd/system/$unit"
	done
	mv "$new" "$root"
fi
echo "$root"
