#!/bin/sh
# Boots systemd on an overlay of ROOT, whose changes go to DIR. It must be the first process of new cgroup, mount, PID,
# UTS and IPC namespaces.
#
#	sh boot.sh ROOT DIR HOSTNAME
set -eu
[ $$ = 1 ] || { echo "boot.sh must be PID 1" >&2; exit 1; }
root=$2/root
mkdir -p "$root" "$2/upper" "$2/work"
mount --make-rprivate /
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$root"
hostname "$3"
echo "$3" >"$root/etc/hostname"
mount -t proc proc "$root/proc"
mount --bind "$root/proc/sys" "$root/proc/sys"
mount -o remount,bind,ro "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
for device in null zero full urandom random tty; do
	touch "$root/dev/$device"
	mount --bind "/dev/$device" "$root/dev/$device"
done
# Test daemons record their heartbeats in the host's /dev/shm, under their PIDs on the host.
mkdir -p "$root/host/proc" "$root/host/shm" "$root/old"
mount --bind -o ro /proc "$root/host/proc"
mount --bind /dev/shm "$root/host/shm"
cd "$root"
pivot_root . old
cd /
umount -l /old
exec env -i container=lxc /usr/bin/setpriv --bounding-set -sys_time,-sys_module,-sys_boot,-syslog \
	/lib/systemd/systemd --unit=multi-user.target
