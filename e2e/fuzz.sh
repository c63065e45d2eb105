#!/bin/sh
# Runs every fuzz target for the time given, one per CPU, in all packages or in the named ones:
#
#	sh e2e/fuzz.sh 1h ./legion ./cachefsm/...
#
# Go saves a failing input under the testdata/fuzz directory of its package. Commit it with the fix, or better, add
# an equivalent seed with a comment.
set -eu

# Internal mode: the script calls itself with -one to run a single target.
if [ "${1-}" = -one ]; then
	time=$2 package=$3 target=$4
	output=$(mktemp)
	trap 'rm -f "$output"' EXIT
	# Minimize a new input for 50 iterations; the default of one minute would use up the fuzz time.
	if go test -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 50x -parallel 1 "$package" >"$output" 2>&1 ||
		# Not a failure: the fuzz time expired while go test was still running (golang.org/issue/48591).
		{ grep -q '^ *context deadline exceeded' "$output" && ! grep -q 'Failing input\|seed corpus\|panic' "$output"; }; then
		echo "ok	$package $target: $(grep execs "$output" | tail -n 1 | sed 's/.*execs: //')"
		exit
	fi
	echo "FAIL	$package $target"
	cat "$output"
	exit 1
fi

time=${1:-10s}
[ $# -eq 0 ] || shift
[ $# -gt 0 ] || set -- ./...
targets=$(mktemp)
trap 'rm -f "$targets"' EXIT
for package in $(go list "$@"); do
	listed=$(go test -run '^$' -list '^Fuzz' "$package") || { echo "$listed"; exit 1; } # build error
	echo "$listed" | sed -n "s|^Fuzz|$package &|p"
done >"$targets"
xargs -P "$(nproc)" -L 1 sh "$0" -one "$time" <"$targets" || { echo "fuzzing failed; see FAIL above"; exit 1; }
