# Builds the documentation site, and attaches it to the workflow run. Publishes nothing.
name: Site

on:
  push:
    branches: [main]
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: docker.io/library/rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Trust the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python, Java, Maven and Node.js
        run: .ci/toolchains /usr/local
      - name: Build the site
        run: docs/site/build --rustdoc
      - uses: actions/upload-artifact@v6
        with:
          name: site
          path: target/site
          if-no-files-found: error
