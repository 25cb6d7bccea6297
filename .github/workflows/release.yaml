# Builds and tests the release artifacts of a version tag on each architecture, and attaches them to the workflow run.
# Publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.architecture }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: x86_64, runner: ubuntu-24.04}
          - {architecture: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      # Debian 12 determines the oldest glibc that the artifacts run on.
      image: docker.io/library/rust:1.100-bookworm
      # Buildah and the test cluster create namespaces and mounts.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends buildah iproute2 procps
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python, Java, Maven and Node.js
        run: .ci/toolchains /usr/local
      - name: Build and verify
        run: deploy/packaging/release
        env:
          STOA_RELEASE_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.architecture }}
          path: target/packages
          if-no-files-found: error

  combine:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          pattern: packages-*
          path: ${{ runner.temp }}/packages
      - name: Combine the architectures
        run: sudo deploy/packaging/combine "$RUNNER_TEMP"/packages/*
      - uses: actions/upload-artifact@v6
        with:
          name: stoa-${{ github.ref_name }}
          path: target/combined
          if-no-files-found: error
