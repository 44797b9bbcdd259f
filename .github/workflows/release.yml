# Publishes a release when a tag vX.Y.Z is pushed. X.Y.Z must be the version in Cargo.toml.
#
#   GitHub release   the packages and debug symbols for x86-64 and ARM64, and the chart, with checksums
#   ghcr.io          the image as OWNER/REPOSITORY, and the chart as OWNER/charts/millrace
#   PyPI             the wheels; register this workflow there as a trusted publisher, with the environment `pypi`
#   npm              the npm packages; likewise, with the environment `npm`. Their first versions must be published by hand
#
# The tests under systemd and Kubernetes need a runner with cgroup v1, which GitHub does not host. Put its label in the
# repository variable CGROUP_V1_RUNNER. Without one the release fails, unless the variable SKIP_CGROUP_V1 is the tag.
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

  test-arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - run: make verify ARGS="test slow-tests clients"

  compile:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The program needs at least the C library that it was built with, so build on Debian 12.
    container: rust:1.95-bookworm
    env:
      CARGO_TARGET_DIR: /target
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add llvm-tools
      # Each architecture trains on its own runner.
      - run: dev/scripts/pgo.sh
        env:
          # A faster program, but too slow to link for the default. See dev/bench/README.md.
          CARGO_PROFILE_RELEASE_LTO: fat
      - uses: actions/upload-artifact@v4
        with:
          name: program-${{ runner.arch }}
          path: /target/pgo/stripped
          if-no-files-found: error

  build:
    needs: compile
    runs-on: ubuntu-24.04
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
      - uses: actions/download-artifact@v4
        with:
          pattern: program-*
      - run: chmod +x program-*/millrace
      - run: make dist PROGRAM=program-X64/millrace:program-ARM64/millrace
      - name: Package the debug symbols
        # In archives, because debuggers and backtraces look for the name millrace.debug beside the program.
        working-directory: dist
        env:
          NAME: millrace-${{ steps.version.outputs.version }}-debug-symbols
        run: |
          tar -cJf "$NAME-x86_64.tar.xz" -C ../program-X64 millrace.debug
          tar -cJf "$NAME-aarch64.tar.xz" -C ../program-ARM64 millrace.debug
          sha256sum "$NAME"-* >> SHA256SUMS
      - name: Check that the libraries of Ubuntu 22.04 are enough
        run: ls dist/*-manylinux_2_3[45]_{x86_64,aarch64}.whl
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

  check:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - run: sudo apt-get update
      # The job `cgroup-v1` has the checks that this skips.
      - run: sudo SKIP_CGROUP_V1=1 dev/scripts/dist/check.sh dist tarball wheel npm client deb image compose
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: sudo NODE="$(command -v node)" dev/scripts/dist/check.sh dist npm client
      - name: Install the Debian package on the runner
        run: |
          sudo apt-get install --yes ./dist/millrace_*_"$(dpkg --print-architecture)".deb
          timeout 60 sh -c 'until millrace create installed --create-stream-on-append; do sleep 1; done'
          echo first | millrace append installed/events
          sudo systemctl restart millrace
          timeout 60 sh -c 'until millrace read installed/events | grep -x first; do sleep 1; done'

  cgroup-v1:
    needs: compile
    runs-on: ${{ vars.CGROUP_V1_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: program-X64
          path: program
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - if: vars.SKIP_CGROUP_V1 != github.ref_name
        # Unlike `make verify`, these targets fail if they are skipped.
        run: chmod +x program/millrace && sudo PATH="$PATH" make systemd chart PROGRAM=program/millrace
      - if: vars.SKIP_CGROUP_V1 == github.ref_name
        run: echo "::warning::This release was not tested under systemd or Kubernetes, because SKIP_CGROUP_V1 names it."

  github:
    if: github.event_name == 'push'
    needs: [test, test-arm, build, check, cgroup-v1]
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
            skopeo copy --all "oci-archive:dist/millrace-$VERSION-image.tar" "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$tag"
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

  npm:
    needs: github
    runs-on: ubuntu-24.04
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - uses: actions/setup-node@v4
        with:
          node-version: 24
      - run: npm publish ./dist/millrace-server-*.tgz
      - run: npm publish ./dist/millrace-client-*.tgz
