#!/bin/sh
# Prints the directory of a minimal Debian system with systemd, and builds it first unless it is cached. That takes
# a few minutes. The units that would change the host's kernel are masked. The system has what the guides assume: a user
# with sudo and ssh, Docker, and a package mirror. A test starts ssh and Docker if it needs them.
set -eu
root=/var/cache/cohort-e2e/systemd-$(sha256sum <"$0" | cut -c 1-12)
mkdir -p "${root%/*}"
exec 9>"$root.lock"
flock 9
if [ ! -d "$root" ]; then
	new=$(mktemp -d "$root.XXXXXX")
	chmod 755 "$new"
	# In its own mount namespace, an interrupted debootstrap leaves nothing mounted.
	unshare --mount debootstrap --variant=minbase --include=systemd,dbus,procps,ca-certificates bookworm "$new" >&2
	printf '#!/bin/sh\nexit 101\n' >"$new/usr/sbin/policy-rc.d" # do not start services
	chmod +x "$new/usr/sbin/policy-rc.d"
	echo force-unsafe-io >"$new/etc/dpkg/dpkg.cfg.d/test"
	DEBIAN_FRONTEND=noninteractive unshare --mount --pid --fork chroot "$new" sh -e >&2 <<-'END'
		mount -t proc proc /proc
		apt-get update -qq
		apt-get install -qq --no-install-recommends sudo openssh-server docker.io iproute2 curl python3 busybox-static apt-utils </dev/null
		systemctl disable ssh docker.service docker.socket containerd
		mkdir -p /etc/docker /var/mirror/partial
		echo '{"storage-driver": "vfs", "iptables": false, "ip-forward": false}' >/etc/docker/daemon.json

		useradd -m -s /bin/bash alice
		echo 'alice ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/alice
		su alice -c 'ssh-keygen -q -t ed25519 -N "" -f ~/.ssh/id_ed25519 && cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys'
		printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >/etc/ssh/ssh_config.d/test.conf

		apt-get install -qq --no-install-recommends --download-only -o Dir::Cache::archives=/var/mirror gunicorn uwsgi-plugin-python3 </dev/null
		cd /var/mirror && apt-ftparchive packages . >Packages
		echo 'deb [trusted=yes] file:/var/mirror ./' >/etc/apt/sources.list
		rm -r /var/cache/apt/archives/*.deb /var/lib/apt/lists/*
	END
	for unit in systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service systemd-random-seed.service \
		systemd-pstore.service systemd-remount-fs.service systemd-logind.service console-getty.service \
		getty-static.service systemd-timesyncd.service getty.target timers.target proc-sys-fs-binfmt_misc.automount \
		sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount dev-hugepages.mount \
		sys-fs-fuse-connections.mount kmod-static-nodes.service; do
		ln -sf /dev/null "$new/etc/systemd/system/$unit"
	done
	mv "$new" "$root"
fi
echo "$root"
