# Publishes a release when a tag vX.Y.Z is pushed. X.Y.Z must be the version in Cargo.toml.
#
#   GitHub release   the tarball, Debian package, image archive, wheel and chart, with checksums
#   ghcr.io          the image as OWNER/REPOSITORY, and the chart as OWNER/charts/millrace
#   PyPI             the wheel; register this workflow there as a trusted publisher, with the environment `pypi`
#
# Started by hand, it builds and checks but publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-24.04
    # The artifacts need at least the C library that they were built with, so build on Debian 12.
    container:
      image: rust:1.95-bookworm
      # For buildah.
      options: --privileged
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        id: version
        run: |
          git config --global --add safe.directory "$PWD"
          version=$(cargo pkgid --package millrace-server | sed 's/.*[#@]//')
          if [[ $GITHUB_EVENT_NAME = push && $GITHUB_REF_NAME != "v$version" ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          echo "version=$version" >> "$GITHUB_OUTPUT"
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

  check:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
      - run: sudo dev/scripts/dist/check.sh dist tarball wheel deb image compose

  github:
    if: github.event_name == 'push'
    needs: [test, build, check]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.build.outputs.version }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - uses: azure/setup-helm@v4
      - name: Package the chart
        run: |
          IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" yq --inplace '.image.repository = strenv(IMAGE)' deploy/helm/millrace/values.yaml
          helm package deploy/helm/millrace --version "$VERSION" --app-version "$VERSION" --destination dist
          cd dist
          sha256sum "millrace-$VERSION.tgz" >> SHA256SUMS
      - name: Push the image and the chart
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for tag in "$VERSION" latest; do
            skopeo copy "oci-archive:dist/millrace-$VERSION-image-amd64.tar" "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$tag"
          done
          helm push "dist/millrace-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Create the release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes dist/*

  pypi:
    needs: github
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: all
      - run: mkdir dist && mv all/*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
