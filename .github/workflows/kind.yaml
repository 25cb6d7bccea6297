# Runs the acceptance test on kind, with the release's chart and its image on the official base.
name: Kind

on:
  schedule:
    - cron: "7 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The workload runs in the image, so it must be built for the C library of Debian 12.
      image: docker.io/library/rust:1.100-bookworm
      # Buildah creates namespaces and mounts.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends buildah
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python, Java, Maven and Node.js
        run: .ci/toolchains /usr/local
      - name: Build the release and the workload
        run: |
          deploy/packaging/release compile assemble image
          cargo build --release --locked --package stoa-controller --example workload
          mkdir target/acceptance
          cp target/packages/stoa-*.tgz target/packages/stoa-*-image-*.tar target/release/examples/workload target/acceptance
      - uses: actions/upload-artifact@v6
        with:
          name: acceptance
          path: target/acceptance
          if-no-files-found: error
          retention-days: 1

  test:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      STOA_WORKLOAD_PROGRAM: target/acceptance/workload
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          name: acceptance
          path: target/acceptance
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install kubectl and Helm
        run: deploy/e2e.sh --prepare
      - uses: helm/kind-action@v1
        with:
          cluster_name: kind
          config: tests/kubernetes/acceptance/kind.yaml
          wait: 300s
      - name: Load the image
        run: kind load image-archive target/acceptance/stoa-*-image-*.tar
      - name: Run the acceptance test
        run: deploy/acceptance.sh --yes --chart target/acceptance/stoa-*.tgz | tee "$RUNNER_TEMP/output.txt"
      - name: Check that no step was skipped
        run: if grep SKIPPED "$RUNNER_TEMP/output.txt"; then exit 1; fi
