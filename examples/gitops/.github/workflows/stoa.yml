# The runner is a pod in Stoa's namespace with helm, kubectl and stoa, and the Secret stoa-client-git at /etc/stoa/tls.
# Pull requests run with its credentials, so keep this repository private.
name: stoa

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 * * * *"
  # A merge that deletes data or breaks readers fails. Start the workflow by hand with the kinds that its plan names.
  workflow_dispatch:
    inputs:
      accept:
        description: Consequences to accept, such as delete-rows,break-readers
        required: true

permissions:
  contents: read

# One group per event and ref, so that a check never cancels a pending apply.
concurrency: stoa-${{ github.event_name }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  reconcile:
    runs-on: self-hosted
    strategy:
      fail-fast: false
      matrix:
        part: [cluster, definitions]
    env:
      PART: ${{ matrix.part }}
      STOA_SEEDS: stoa-shared-a-0.stoa-nodes:7001,stoa-shared-b-0.stoa-nodes:7001,stoa-shared-c-0.stoa-nodes:7001
      STOA_CERTS: /etc/stoa/tls
      STOA_PRINCIPAL: git
    steps:
      - uses: actions/checkout@v4
        with:
          submodules: true
      - name: Plan
        if: github.event_name == 'pull_request'
        run: ./reconcile check "$PART" || [ $? -eq 3 ]
      - name: Apply
        if: github.event_name == 'push'
        run: ./reconcile apply "$PART"
      - name: Apply with consequences
        if: github.event_name == 'workflow_dispatch' && github.ref == 'refs/heads/main' && matrix.part == 'definitions'
        run: ./reconcile apply definitions --accept "$ACCEPT"
        env:
          ACCEPT: ${{ inputs.accept }}
      - name: Check for drift
        if: github.event_name == 'schedule'
        run: ./reconcile check "$PART"
