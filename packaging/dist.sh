#!/usr/bin/env bash
# Builds the files of a release: a static binary, a .deb and an .rpm for each architecture, and their checksums.
# "make dist" runs it in the root of the repository.
#
#	bash packaging/dist.sh DIR VERSION ARCH...
set -euo pipefail
umask 022
go=${GO:-go} nfpm=github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0
mkdir -p "$1"
dist=$(realpath "$1") version=$2
shift 2

PACKAGE_VERSION=$(sh packaging/version.sh "$version")
# The time of the commit replaces the current time in the packages, which makes them reproducible.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export PACKAGE_VERSION SOURCE_DATE_EPOCH CGO_ENABLED=0
name=cohort_${PACKAGE_VERSION/\~/-} # GitHub renames release files that contain a tilde

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir "$stage/out"
# binary ARCH builds the binary for ARCH, unless it exists.
binary() {
	[ -e "$stage/$1" ] || GOOS=linux GOARCH=$1 $go build -trimpath -ldflags "-s -w -X main.version=$version" -o "$stage/$1" ./cmd/cohort
}

host=$($go env GOHOSTARCH)
binary "$host"
for shell in bash zsh fish; do
	"$stage/$host" completion $shell >"$stage/cohort.$shell"
done
"$stage/$host" man-page | gzip -9n >"$stage/cohort.1.gz"
install -m 644 LICENSE packaging/cohort.{service,tmpfiles} packaging/nfpm.yaml packaging/{pre,post}{install,remove}.sh "$stage"
mkdir "$stage/doc" # messages and the pages refer to these files by their paths in the repository
tar -c --exclude secret --exclude '*.go' ./*.md docs examples api/openapi.yaml | tar -xC "$stage/doc"
chmod -R u=rwX,go=rX "$stage/doc"
find "$stage/doc" -type d -empty -delete
find "$stage/doc" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +

for arch in "$@"; do
	binary "$arch"
	cp "$stage/$arch" "$stage/cohort"
	cp "$stage/$arch" "$stage/out/${name}_linux_$arch"
	for format in deb rpm; do
		(cd "$stage" && ARCH=$arch $go run -trimpath $nfpm package --packager $format --target "out/${name}_$arch.$format" >/dev/null)
	done
done

rm -f "$dist"/cohort_*
mv "$stage"/out/* "$dist"
cd "$dist"
sha256sum cohort_* | tee SHA256SUMS
