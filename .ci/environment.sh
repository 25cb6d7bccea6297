# The environment that `run` and `full` share. For `source`, from the repository's root.

. .ci/steps.sh
. .ci/queue.sh

built=$PWD/target/debug
# With CI=true, a test that lacks a tool fails instead of skipping.
export CI=true PATH="$PATH:/usr/sbin:/sbin" CARGO_TARGET_DIR=$PWD/target
export STOA_TEST_PYTHON=$PWD/target/python/bin/python STOA_TEST_HOPSWORKS_PYTHON=$PWD/target/hopsworks/bin/python

# The tests of `cargo test --workspace` that need builds of earlier releases. `.ci/full upgrades` runs them.
upgrade_tests=(upgraded_from_33688c3 upgraded_from_636266f1 two_programs:: the_program_that_was_released_first)

# Selects the build of `cargo test --workspace` for all suites. It runs Clippy while it compiles.
use_test_build() {
  export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/with-clippy STOA_PYTHON_PROFILE=dev STOA_PROGRAM=$built/stoa-under-test
  export STOA_CONTROLLER_PROGRAM=$built/stoa-controller STOA_WORKLOAD_PROGRAM=$built/examples/workload
}

build_tests() {
  step cargo test --workspace --locked --no-run --quiet --timings
}

http_tests() {
  (cd tests/http && step "$STOA_TEST_PYTHON" -m pytest -q -ra -p no:cacheprovider --durations 10 "$@")
}
