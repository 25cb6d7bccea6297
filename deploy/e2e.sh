#!/usr/bin/env bash
# Tests the Helm chart and the controller against a real Kubernetes control plane, under reads and writes.
set -euo pipefail

usage() {
  cat <<'END'
Usage: deploy/e2e.sh [--short] [--seed NUMBER] [--inject FAULT] [STEP]...
       deploy/e2e.sh --list | --prepare

  STEP            Run only these steps after the installation
  --short         Run the steps for CI, with a longer read deadline
  --seed NUMBER   Seed for the random kills of the controller
  --inject FAULT  Break an invariant on purpose, so that the test must fail
  --list          List the steps and faults
  --prepare       Only install the tools

Environment:
  STOA_KUBERNETES_TOOLS    Directory with etcd, kube-*, kubectl and helm [default: installed in target/kubernetes/bin]
  STOA_PROGRAM             A built `stoa` [default: a debug build]
  STOA_CONTROLLER_PROGRAM  A built `stoa-controller` [default: a debug build]
  STOA_WORKLOAD_PROGRAM    The controller's example `workload` [default: a debug build]
  STOA_TEST_RELEASED       The `stoa` of the previous release [default: built from Git history]
  STOA_TEST_RELEASED_CONTROLLER
                           Its controller [default: built from Git history]

Needs Linux, root, Python 3.14 or later, iproute2, util-linux, OpenSSL, and micromamba to install the tools.
END
}

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
packages=(etcd=3.4 kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.2 opentofu=1.11)
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$repository/target}
export PYTHONPATH=$repository/tests/kubernetes:$repository/tests/harness

install_tools() {
  local prefix=$repository/target/kubernetes
  [ -z "${STOA_KUBERNETES_TOOLS:-}" ] || return 0
  [ "$(cat "$prefix/installed.txt" 2>/dev/null)" != "${packages[*]}" ] || return 0
  if ! command -v micromamba >/dev/null; then
    echo 'error: install micromamba, or set STOA_KUBERNETES_TOOLS to a directory with the Kubernetes programs' >&2
    exit 1
  fi
  echo "Installing Kubernetes in $prefix" >&2
  rm -rf "$prefix"
  micromamba create --yes --quiet --prefix "$prefix" --override-channels -c conda-forge "${packages[@]}"
  echo "${packages[*]}" >"$prefix/installed.txt"
}

# `build VARIABLE OUTPUT WORKSPACE OPTION...` builds a program, unless the variable already names one.
build() {
  [ -z "${!1:-}" ] || return 0
  cargo build --locked --manifest-path "$repository/$3/Cargo.toml" "${@:4}"
  export "$1=$CARGO_TARGET_DIR/debug/$2"
}

build_released() {
  pushd "$repository" >/dev/null
  . .ci/steps.sh
  . .ci/releases.sh
  [ -n "${STOA_TEST_RELEASED:-}" ] || build_released_program
  [ -n "${STOA_TEST_RELEASED_CONTROLLER:-}" ] || build_released_controller
  popd >/dev/null
}

case "${1:-}" in
  --help | -h) usage ;;
  --list) python3 -m e2e --list ;;
  --prepare) install_tools ;;
  *)
    namespaces=$(python3 -m e2e --dry-run "$@")
    install_tools
    [[ $namespaces != *released-upgrade* ]] || build_released
    build STOA_PROGRAM stoa . --bin stoa
    build STOA_CONTROLLER_PROGRAM stoa-controller deploy/controller --bins --examples
    build STOA_WORKLOAD_PROGRAM examples/workload deploy/controller --examples
    exec python3 -u -m e2e "$@"
    ;;
esac
