#!/usr/bin/env bash
# Pulls the two base images of the Dockerfile. If no registry is reachable, it builds them locally:
# debian:bookworm-slim with debootstrap, and golang:1.27-bookworm from that image and the installed Go
# toolchain. This takes about a minute. Existing images are kept.
set -euo pipefail
debian=debian:bookworm-slim golang=golang:1.27-bookworm
command -v docker >/dev/null || { echo "docker is not installed" >&2; [ -z "${CI:-}" ] && exit 0; exit 1; }
have() { docker image inspect "$1" >/dev/null 2>&1; }
pull() { have "$1" || timeout 120 docker pull -q "$1" >/dev/null 2>&1; }
{ pull $debian && pull $golang; } && exit 0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if ! have $debian; then
	echo "building $debian with debootstrap"
	debootstrap --variant=minbase --include=ca-certificates bookworm "$work/root" >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; exit 1; }
	cp /etc/ssl/certs/ca-certificates.crt "$work/root/etc/ssl/certs/"
	rm -rf "$work"/root/var/cache/apt/archives/*.deb
	tar -C "$work/root" -c . | docker import --change 'CMD ["bash"]' - $debian >/dev/null
fi
if ! have $golang; then
	echo "building $golang from $(go version)"
	mkdir "$work/image"
	cp -a "$(go env GOROOT)" "$work/image/go"
	printf 'FROM %s\nCOPY go /usr/local/go\nENV GOPATH=/go GOTOOLCHAIN=local PATH=/go/bin:/usr/local/go/bin:$PATH\nWORKDIR /go\n' $debian >"$work/image/Dockerfile"
	docker build -q -t $golang "$work/image" >/dev/null
fi
