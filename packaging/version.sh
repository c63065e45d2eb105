#!/bin/sh
# Converts the output of describe.sh to a version that dpkg and rpm accept and sort correctly.
#
#	v1.2.3              1.2.3
#	v1.2.3-rc.1         1.2.3~rc.1         before 1.2.3
#	v1.2.3-4-gabc1234   1.2.3+4.gabc1234   after 1.2.3
#	v1.2.3-dirty        1.2.3+0.dirty      before the next commit
#	dev                 0.0.0+dev          before every release
set -eu
echo "$1" | sed -E '
	s/^v([0-9])/\1/
	/^[0-9]+\.[0-9]+\.[0-9]+($|[-+])/!s/^/0.0.0+/
	/-g[0-9a-f]+-dirty$/!s/-dirty$/+0-dirty/
	s/-([0-9]+-g[0-9a-f]+(-dirty)?)$/+\1/
	s/^([0-9.]+)-/\1~/
	s/[^0-9A-Za-z~+]/./g
	s/\+/ /
	s/\+/./g
	s/ /+/'
