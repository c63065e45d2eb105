#!/usr/bin/env bash
# Runs a command as a user without privileges, in a copy of the checkout whose path has a space, with umask 077 and Go's
# default settings. It needs root, and starts with an empty build cache.
#
#	sudo bash e2e/unprivileged.sh make test
set -euo pipefail
cd "$(dirname "$0")/.."
user=65534 # nobody
home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT

checkout="$home/my projects/cohort"
mkdir -p "$checkout"
git clone --quiet --no-checkout --no-hardlinks . "$checkout"
git ls-files -z --cached --others --exclude-standard | tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$checkout"
git -C "$checkout" reset --quiet

# The user cannot read root's module cache, and may lack its access to the proxy.
GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)" GOMODCACHE="$home/go/pkg/mod" go mod download
chown -R "$user:$user" "$home"
chmod -R go= "$home"

path=$(go env GOROOT)/bin:/usr/local/bin:/usr/bin:/bin
cd "$checkout"
umask 077
setpriv --reuid="$user" --regid="$user" --clear-groups --no-new-privs env -i HOME="$home" PATH="$path" "$@"
