#!/bin/sh
# Runs every fuzz target for the time given, one per CPU, in all packages or in the named ones:
#
#	sh e2e/fuzz.sh 1h ./legion ./cachefsm/...
#
# Go saves a failing input under the testdata/fuzz directory of its package. Commit it with the fix, or better, add
# an equivalent seed with a comment.
set -eu

# Called by this script itself: one target.
if [ "${1-}" = -one ]; then
	time=$2 package=$3 target=$4
	said=$(mktemp)
	trap 'rm -f "$said"' EXIT
	# An input that is new is made smaller in fifty tries, not for a minute: that would be all the time there is.
	if go test -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 50x -parallel 1 "$package" >"$said" 2>&1 ||
		# Not a finding: the time was over while go test itself was still at work (golang.org/issue/48591).
		{ grep -q '^ *context deadline exceeded' "$said" && ! grep -q 'Failing input\|seed corpus\|panic' "$said"; }; then
		echo "ok	$package $target: $(grep execs "$said" | tail -n 1 | sed 's/.*execs: //')"
		exit
	fi
	echo "FAIL	$package $target"
	cat "$said"
	exit 1
fi

time=${1:-10s}
[ $# -eq 0 ] || shift
[ $# -gt 0 ] || set -- ./...
targets=$(mktemp)
trap 'rm -f "$targets"' EXIT
for package in $(go list "$@"); do
	listed=$(go test -run '^$' -list '^Fuzz' "$package") || { echo "$listed"; exit 1; } # it does not build
	echo "$listed" | sed -n "s|^Fuzz|$package &|p"
done >"$targets"
xargs -P "$(nproc)" -L 1 sh "$0" -one "$time" <"$targets" || { echo "something was found: see FAIL above"; exit 1; }
