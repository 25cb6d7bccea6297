# Copy to .github/workflows/ in a repository whose `definitions` directory was created by `stoa export definitions`.
# Put the node addresses in the variable STOA_SEEDS, and certificates in the secrets STOA_CA, STOA_CERT and STOA_KEY.
# `runs-on` must select a runner that can reach the cluster and has the `stoa` binary. Pull requests run with its
# certificates, so keep the repository private. To rebuild aggregates, the runner also needs the Python package with its
# `offline` extra and access to history. With sources, it needs `stoa-ingest` and the variable STOA_KAFKA_BROKERS too.
name: definitions

on:
  pull_request:
    paths: [definitions/**]
  push:
    branches: [main]
    paths: [definitions/**]
  # A merge that deletes data, breaks readers or needs a rebuild fails. Start the workflow by hand with the kinds in its error.
  workflow_dispatch:
    inputs:
      accept:
        description: Consequences to accept, such as delete-rows,break-readers
        required: true

# One concurrency group per ref, so pull requests neither block each other nor cancel a pending apply.
concurrency: definitions-${{ github.ref }}

defaults:
  run:
    shell: bash   # fails the step if any command in a pipeline fails

jobs:
  definitions:
    runs-on: self-hosted
    env:
      STOA_SEEDS: ${{ vars.STOA_SEEDS }}
      STOA_KAFKA_BROKERS: ${{ vars.STOA_KAFKA_BROKERS }}
      STOA_CERTS: certs
      STOA_PRINCIPAL: git
    steps:
      - uses: actions/checkout@v4
      - name: Certificates
        run: |
          umask 077
          mkdir -p certs
          printf '%s' "$CA" > certs/ca.pem
          printf '%s' "$CERT" > certs/client-git.pem
          printf '%s' "$KEY" > certs/client-git.key
        env:
          CA: ${{ secrets.STOA_CA }}
          CERT: ${{ secrets.STOA_CERT }}
          KEY: ${{ secrets.STOA_KEY }}
      - name: Find Python definitions
        run: find definitions -name '[._]*' -prune -o -name '*.py' -print > "$RUNNER_TEMP/scripts"
      - name: Plan
        run: xargs -d '\n' -a "$RUNNER_TEMP/scripts" stoa plan definitions --delete | tee -a "$GITHUB_STEP_SUMMARY"
      - name: Apply
        if: github.event_name != 'pull_request' && github.ref == 'refs/heads/main'
        run: xargs -d '\n' -a "$RUNNER_TEMP/scripts" stoa apply definitions --delete ${ACCEPT:+--accept "$ACCEPT"}
        env:
          ACCEPT: ${{ inputs.accept }}
      - name: Remove certificates
        if: always()
        run: rm -rf certs
