# Pushes the image of a version tag, and creates a draft release. docs/internals/releasing.md describes the steps before and after.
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
      packages: write
      id-token: write # signs the attestations
      attestations: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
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
            go run github.com/anchore/syft/cmd/syft@v1.58.0 scan "docker-archive:$name.tar" --output "spdx-json=$name.spdx.json"
            gzip -9n "$name.tar"
            docker tag "cohort:${GITHUB_REF_NAME#v}" "cohort:$arch"
          done
          cd dist && sha256sum cohort_* >SHA256SUMS
      - name: Push the multi-architecture image
        id: image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          repository=ghcr.io/${GITHUB_REPOSITORY,,}
          image=$repository:${GITHUB_REF_NAME#v}
          docker login "${repository%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker tag "cohort:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          digest=$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq -r .digest)
          printf 'name=%s\ndigest=%s\n' "$repository" "$digest" >>"$GITHUB_OUTPUT"
      - name: Attest the image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - name: Attest the files
        uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: dist/SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true; fi
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --prerelease="$prerelease" \
            --title "cohort $GITHUB_REF_NAME" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
