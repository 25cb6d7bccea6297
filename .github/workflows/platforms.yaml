# Builds the wheel and runs README's commands on macOS and on arm64 Linux, which no other check does on real hardware.
name: Platforms

on:
  schedule:
    - cron: "47 1 * * *"
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  readme:
    name: ${{ matrix.platform }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {platform: macos-arm64, runner: macos-15}
          - {platform: linux-arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install Rust
        run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Build the wheel
        run: pip wheel --no-deps --wheel-dir target/wheel ./python
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ matrix.platform }}
          path: target/wheel
          if-no-files-found: error
      - name: Install the wheel
        run: pip install --constraint python/requirements.txt "$(echo target/wheel/stoa-*.whl)[offline]"
      - name: Extract README's first example in each language
        run: |
          for language in sh python; do
            awk -v start="\`\`\`$language" '$0 == start {inside = 1; next} inside && /^```/ {exit} inside' README.md |
              tee "$RUNNER_TEMP/readme.$language" | grep .
          done
      - name: Run the Python example
        working-directory: ${{ runner.temp }}
        run: python readme.python | tee output.txt && grep -qF 4.25 output.txt
      - name: Run the commands
        # With CI=true, a test that lacks a tool would fail instead of skipping, as it does for a reader.
        run: env -u CI bash -euxo pipefail "$RUNNER_TEMP/readme.sh"
