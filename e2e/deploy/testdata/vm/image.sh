#!/bin/sh
# Prints the directory of a virtual machine with Debian 12, and builds it first unless it is cached. That takes a few
# minutes. The directory holds the disk, Debian's kernel and its initrd, and root's ssh key.
#
# eth0 has the address 10.77.0.1. eth1 has only an IPv6 link-local address, and ifupdown does not manage it, so ssh
# still works when a test breaks eth0. A test starts Docker if it needs it. Nothing sets the clock.
set -eu
image=/var/cache/cohort-e2e/vm-$(sha256sum <"$0" | cut -c 1-12)
mkdir -p "${image%/*}"
exec 9>"$image.lock"
flock 9
if [ ! -d "$image" ]; then
	new=$image.new
	root=$new/root
	rm -rf --one-file-system "$new"
	mkdir -p "$root"
	# In its own mount namespace, an interrupted debootstrap leaves nothing mounted.
	unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,procps,ca-certificates bookworm "$root" >&2
	printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d" # do not start services
	chmod +x "$root/usr/sbin/policy-rc.d"
	DEBIAN_FRONTEND=noninteractive unshare --mount --pid --fork chroot "$root" sh -e >&2 <<-'END'
		mount -t proc proc /proc
		echo '/dev/vda / ext4 errors=remount-ro 0 1' >/etc/fstab
		# An emulator takes long to unpack the default initrd.
		mkdir -p /etc/initramfs-tools/conf.d /usr/share/initramfs-tools/modules.d
		printf 'MODULES=list\nRESUME=none\nFSTYPE=ext4\n' >/etc/initramfs-tools/conf.d/test
		printf '%s\n' virtio_pci virtio_blk crc32c_generic ext4 >/usr/share/initramfs-tools/modules.d/test
		apt-get update -qq
		apt-get install -qq --no-install-recommends -o Dpkg::Options::=--force-unsafe-io linux-image-amd64 zstd udev kmod \
			e2fsprogs ifupdown iproute2 iptables openssh-server curl apparmor docker.io needrestart python3-minimal </dev/null
		systemctl disable docker.service docker.socket containerd
		systemctl mask timers.target getty.target e2scrub_reap.service

		echo vm >/etc/hostname
		printf '127.0.0.1 localhost\n127.0.1.1 vm\n' >/etc/hosts
		# Debian's installer also writes allow-hotplug.
		printf 'auto lo\niface lo inet loopback\nallow-hotplug eth0\niface eth0 inet static\n address 10.77.0.1/24\n gateway 10.77.0.254\n' >/etc/network/interfaces
		echo 'ACTION=="add", SUBSYSTEM=="net", KERNEL=="eth1", RUN+="/bin/ip link set eth1 up"' >/etc/udev/rules.d/90-test.rules
		echo 'UsePAM no' >/etc/ssh/sshd_config.d/test.conf
		: >/etc/resolv.conf
		: >/etc/apt/sources.list
		rm -r /usr/sbin/policy-rc.d /var/cache/apt/archives/*.deb /var/lib/apt/lists/*
	END
	ssh-keygen -q -t ed25519 -N '' -C test -f "$new/key"
	install -D -m 600 "$new/key.pub" "$root/root/.ssh/authorized_keys"
	cp "$root"/boot/vmlinuz-* "$new/vmlinuz"
	cp "$root"/boot/initrd.img-* "$new/initrd"
	# The features that the host's mke2fs enables by default may be too new for the machine's e2fsck.
	MKE2FS_CONFIG=$root/etc/mke2fs.conf mke2fs -q -F -t ext4 -d "$root" "$new/disk.raw" 6G >&2
	rm -rf --one-file-system "$root"
	mv "$new" "$image"
fi
echo "$image"
