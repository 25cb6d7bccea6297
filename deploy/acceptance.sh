#!/usr/bin/env bash
# Tests the Helm chart and the image on the current context of the kubeconfig, under reads and writes.
set -euo pipefail

usage() {
  cat <<'END'
Usage: deploy/acceptance.sh [--values FILE]... [--chart PATH] [--yes] [--inject FAULT] [STEP]...
       deploy/acceptance.sh --list

Installs Stoa in a new namespace of the current context, tests it, and deletes it.

  STEP            Run only these steps after the installation
  --values FILE   Values for the chart. It uses the image, the storage class, and where and as whom pods run
  --chart PATH    The chart's directory or package [default: deploy/helm/stoa]
  --yes           Do not ask before using the context
  --inject FAULT  Break the chart on purpose, so that the test must fail
  --list          List the steps and faults

Environment:
  KUBECONFIG             As for kubectl
  STOA_WORKLOAD_PROGRAM  The controller's example `workload`, which must run in the image [default: a release build]

Needs Python 3.14 or later, kubectl and Helm.
END
}

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export PYTHONPATH=$repository/tests/kubernetes:$repository/tests/harness

case " $* " in
  *' --help '* | *' -h '*) usage ;;
  *' --list '*) python3 -m acceptance --list ;;
  *)
    if [ -z "${STOA_WORKLOAD_PROGRAM:-}" ]; then
      export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$repository/target}
      cargo build --release --locked --manifest-path "$repository/deploy/controller/Cargo.toml" --example workload
      export STOA_WORKLOAD_PROGRAM=$CARGO_TARGET_DIR/release/examples/workload
    fi
    exec python3 -u -m acceptance "$@"
    ;;
esac
