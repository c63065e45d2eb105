#!/bin/sh
# Converts the output of git describe to a version that dpkg and rpm accept and sort correctly.
#
#	v1.2.3              1.2.3
#	v1.2.3-rc.1         1.2.3~rc.1         before 1.2.3
#	v1.2.3-4-gabc1234   1.2.3+4.gabc1234   after 1.2.3
#	abc1234 (no tag)    0.0.0+abc1234      before every release
set -eu
echo "$1" | sed -E '
	s/^v([0-9])/\1/
	/^[0-9]+\.[0-9]+\.[0-9]+($|[-+])/!s/^/0.0.0+/
	s/-([0-9]+-g[0-9a-f]+(-dirty)?|dirty)$/+\1/
	s/^([0-9.]+)-/\1~/
	s/\+/\n/
	s/[^0-9A-Za-z~\n]/./g
	s/\n/+/'
