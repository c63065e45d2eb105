#!/bin/sh
# Prints the version of the working tree in the format of git describe. Without a release tag, it counts the commits from
# the first one, so that the package version of a commit is always higher than that of its parent.
set -eu
git describe --tags --match 'v[0-9]*' --dirty 2>/dev/null && exit
commits=$(git rev-list --count HEAD 2>/dev/null) || { echo dev; exit; }
if [ "$(git rev-parse --is-shallow-repository)" = true ]; then
	echo "warning: the version of a shallow clone is too low for package upgrades; run git fetch --unshallow" >&2
fi
echo "v0.0.0-$commits-g$(git describe --always --exclude '*' --dirty)"
