#!/usr/bin/env bash
# Runs a command that can execute arm64 binaries, through QEMU. A node starts its guardians by executing its own binary,
# so the kernel must know the emulator. The registration is private to a user namespace, which needs Linux 6.7.
#
#	[QEMU=FILE] bash e2e/arm64.sh COMMAND...
set -euo pipefail
qemu=$(command -v "${QEMU:-qemu-aarch64-static}") || { echo "install qemu-user-static, or set QEMU" >&2; exit 1; }
magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
# The flag P preserves argv[0], which selects the role of the process.
exec unshare --map-root-user --mount bash -ec '
	mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
	echo "$0" >/proc/sys/fs/binfmt_misc/register
	exec "$@"' ":arm64:M::$magic::$qemu:PF" "$@"
