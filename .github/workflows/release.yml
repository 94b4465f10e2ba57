name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  # ci.yml explains the container.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: |
          version="$(cargo pkgid --package ringd | sed 's/.*[#@]//')"
          [[ "$GITHUB_REF_NAME" == "v$version" ]] || { echo "$GITHUB_REF_NAME is not v$version" >&2; exit 1; }
      - uses: ./.github/actions/test-tools
      - name: Build and test the packages, the images, the chart and the sources
        run: scripts/soak packages arm64
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # A job of its own, so that no build runs with permission to write.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "ringd ${GITHUB_REF_NAME#v}" ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
