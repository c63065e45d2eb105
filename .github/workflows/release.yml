# Creates a draft release for a version tag. CONTRIBUTING.md describes the steps before and after.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false # a release is built from source only
      - run: make vulncheck
      - run: make dist VERSION="$GITHUB_REF_NAME"
      - name: Build the images and their SBOMs
        run: |
          for arch in amd64 arm64; do
            name=dist/cohort_${GITHUB_REF_NAME#v}_image_$arch
            make image VERSION="$GITHUB_REF_NAME" IMAGE="cohort:${GITHUB_REF_NAME#v}" ARCH="$arch"
            docker save --output "$name.tar" "cohort:${GITHUB_REF_NAME#v}"
            go run github.com/anchore/syft/cmd/syft@v1.42.0 scan "docker-archive:$name.tar" --output "spdx-json=$name.spdx.json"
            gzip -9n "$name.tar"
          done
          cd dist && sha256sum cohort_* >SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true; fi
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --prerelease="$prerelease" \
            --title "cohort $GITHUB_REF_NAME" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
