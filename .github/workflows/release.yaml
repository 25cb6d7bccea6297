# Builds and tests the release artifacts of a version tag, and attaches them to the workflow run. Publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian 12 determines the oldest glibc that the artifacts run on.
      image: docker.io/library/rust:1.95-bookworm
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
          apt-get install --yes --no-install-recommends buildah default-jdk-headless iproute2 maven procps python3-venv
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Build and verify
        run: deploy/packaging/release
        env:
          STOA_RELEASE_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v6
        with:
          name: stoa-${{ github.ref_name }}
          path: target/packages
          if-no-files-found: error
