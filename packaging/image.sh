#!/usr/bin/env bash
# Builds the minimal container image, with the same binary as dist.sh. "make image" runs it in the root of the repository.
#
#	bash packaging/image.sh IMAGE VERSION ARCH
set -euo pipefail
umask 022
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$stage"/{root/etc,root/tmp,root/usr/local/bin,root/usr/share/doc/cohort,state/data,state/run/cohort}
chmod 1777 "$stage/root/tmp"
chmod 700 "$stage/state/data"
echo 'cohort:x:7400:7401::/data:' >"$stage/root/etc/passwd"
echo 'cohort-apps:x:7401:' >"$stage/root/etc/group"
CGO_ENABLED=0 GOOS=linux GOARCH=$3 ${GO:-go} build -trimpath -ldflags "-s -w -X main.version=$2" -o "$stage/root/usr/local/bin/cohort" ./cmd/cohort
install -m 644 LICENSE "$stage/root/usr/share/doc/cohort"
bash packaging/notices.sh "$3" >"$stage/root/usr/share/doc/cohort/THIRD-PARTY-NOTICES"
cp packaging/Dockerfile "$stage"
docker build --platform "linux/$3" --label "org.opencontainers.image.version=$2" --tag "$1" "$stage"
