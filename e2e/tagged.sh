#!/usr/bin/env bash
# Runs only the tests that a build tag adds, one package at a time, so that the quick tier is not repeated.
#
#	[PKG=PACKAGES] bash e2e/tagged.sh TAG [go test flags]
set -euo pipefail
tag=$1
shift
read -ra packages <<<"$(xargs <<<"${PKG:-./...}")"
files='{{range .TestGoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{range .XTestGoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}'
added=$(comm -13 <(go list -f "$files" ./... | sort) <(go list -tags "$tag" -f "$files" "${packages[@]}" | sort))
[ -n "$added" ] || { echo "the tag $tag adds no test to ${packages[*]}" >&2; exit 1; }
status=0
while read -r dir; do
	names=$(grep -x "$dir/[^/]*" <<<"$added" | xargs -d '\n' sed -nE 's/^func ((Test|Fuzz|Example)\w*)\(.*/\1/p' | paste -sd '|')
	[ -z "$names" ] || go test -tags "$tag" -run "^($names)\$" "$@" "$dir" || status=1
done < <(xargs -d '\n' dirname <<<"$added" | sort -u)
exit $status
