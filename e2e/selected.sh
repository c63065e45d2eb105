#!/usr/bin/env bash
# Runs the named tests. Unlike go test -run, it fails if a name matches no test, or if a package runs none.
#
#	bash e2e/selected.sh 'NAME[/SUBTEST] ...' [go test flags and packages]
#
# The names are separated by spaces or |. Each is a regular expression for a whole name, without groups.
set -euo pipefail
read -ra names <<<"${1//[|()]/ }"
shift
go=${GO:-go}

listed=$("$go" test -list . "$@") || { echo "$listed"; exit 1; }
existing=$(grep -oE '\bTest\w+' <<<"$listed" || true)
pattern=
for name in "${names[@]}"; do
	top=${name%%/*}
	grep -qxE "$top" <<<"$existing" || { echo "no test matches $top" >&2; exit 1; }
	pattern+="|^$top\$${name#"$top"}"
done
[ -n "$pattern" ] || { echo "no test is named" >&2; exit 1; }

output=$(mktemp)
trap 'rm "$output"' EXIT
"$go" test -run "${pattern#|}" "$@" | tee "$output"
if grep -q 'no tests to run' "$output"; then
	echo "no test matches ${names[*]} in one of the packages" >&2
	exit 1
fi
