#!/usr/bin/env bash
# Runs the named tests. Unlike go test -run, it fails if a name matches no test, or if a package runs none.
#
#	bash e2e/selected.sh 'NAME ...' [go test flags and packages]
#	bash e2e/selected.sh NAME/SUBTESTS [go test flags and packages]
#
# The names are separated by spaces or |. Each is a regular expression for a whole name, without groups.
# SUBTESTS is a pattern for -run. It needs a call of its own, because any other test would hide that it matches nothing.
set -euo pipefail
selection=$1
shift
go=${GO:-go}

tests=${selection%%/*}
subtests=${selection#"$tests"}
read -ra names <<<"${tests//[|()]/ }"
if [ -n "$subtests" ] && [ ${#names[@]} -gt 1 ]; then
	echo "no test matches $selection: select subtests in a separate call" >&2
	exit 1
fi

listed=$("$go" test -list . "$@") || { echo "$listed"; exit 1; }
existing=$(grep -oE '\bTest\w+' <<<"$listed" || true)
pattern=
for name in "${names[@]}"; do
	grep -qxE "$name" <<<"$existing" || { echo "no test matches $name" >&2; exit 1; }
	pattern+="|^$name\$"
done
[ -n "$pattern" ] || { echo "no test is named" >&2; exit 1; }

output=$(mktemp)
trap 'rm "$output"' EXIT
"$go" test -run "${pattern#|}$subtests" "$@" | tee "$output"
if grep -q 'no tests to run' "$output"; then
	echo "no test matches $selection in one of the packages" >&2
	exit 1
fi
