# Runs each part of `.ci/nightly` on the default branch. A part that passes moves the ref refs/ci/passed/PART.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(.ci/nightly --list | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: docker.io/library/rust:1.100-bookworm
      # Buildah and the test clusters create namespaces and mounts.
      options: --privileged --init
    env:
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v5
        with:
          # Some parts build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Install tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends redis-server
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python, Java, Maven and Node.js
        run: .ci/toolchains /usr/local
      - name: Install the source of the standard library, for AddressSanitizer
        if: matrix.part == 'memory'
        run: rustup component add rust-src
      - name: Run the part
        run: .ci/nightly "$PART"
      - name: Keep the logs
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: logs-${{ matrix.part }}
          path: target/ci
      - name: Report the pass
        run: mkdir -p target/passed && echo "$GITHUB_SHA" >"target/passed/$PART"
      - uses: actions/upload-artifact@v6
        with:
          name: passed-${{ matrix.part }}
          path: target/passed
          retention-days: 1

  # A separate job, so that no test or dependency runs with a token that can write.
  record:
    needs: check
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v6
        with:
          pattern: passed-*
          merge-multiple: true
          path: ${{ runner.temp }}/passed
      - name: Record the commit for each part that passed
        run: |
          shopt -s nullglob
          for part in "$RUNNER_TEMP"/passed/*; do
            git push --force origin "$GITHUB_SHA:refs/ci/passed/${part##*/}"
          done
