# The environment that `run` and `full` share. For `source`, from the repository's root.

. .ci/steps.sh
. .ci/queue.sh

built=$PWD/target/debug
# With CI=true, a test that lacks a tool fails instead of skipping.
export CI=true PATH="$PATH:/usr/sbin:/sbin" CARGO_TARGET_DIR=$PWD/target
export STOA_TEST_PYTHON=$PWD/target/python/bin/python STOA_TEST_HOPSWORKS_PYTHON=$PWD/target/hopsworks/bin/python

# The tests of `cargo test --workspace` that need builds of earlier releases. `.ci/full upgrades` runs them.
upgrade_tests=(upgraded_from_33688c3 upgraded_from_636266f1 release_upgrades::first_release:: the_cli_of_the_first_release)
# Its slowest tests. `.ci/full rust` runs them.
slow_tests=(
  # Simulations with many seeds. The `simulator` job of `.ci/run` samples faults and scenarios, but not federation.
  scenarios:: faults_break_no_promise mirrors_follow_restores_rollbacks_and_moves replicas_move_while_everything_crashes
  a_machine_that_loses_its_disk health_is_checked_under_each_long_fault the_same_seed_gives_the_same_trace
  a_sync_that_fails_while_a_cluster_forms a_cluster_whose_nodes_cannot_speak a_crash_at_any_step_of_an_install
  # Real clusters.
  never_leaves_a_false_backup a_backup_during_writes_and_a_split damaged_files:: grow_and_shrink:: consecutive_commands::
  a_view_is_loaded_with_keys_of_the_command_line cut_zones:: objects_load_like_local_files real_writers::
)
# It needs the machine to itself: its split is aborted if it pauses writes for over 4 s. `.ci/full kafka` runs it.
kafka_fault_test=test_faults.py

# Selects the build of `cargo test --workspace` for all suites. It runs Clippy while it compiles.
use_test_build() {
  export RUSTC_WRAPPER=$PWD/.ci/quick-rustc RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/with-clippy
  export STOA_PYTHON_PROFILE=dev STOA_PROGRAM=$built/stoa-under-test
  export STOA_CONTROLLER_PROGRAM=$built/stoa-controller STOA_WORKLOAD_PROGRAM=$built/examples/workload
}

build_tests() {
  step cargo test --workspace --locked --no-run --quiet --timings
}

http_tests() {
  (cd tests/http && step "$STOA_TEST_PYTHON" -m pytest -q -ra -p no:cacheprovider --durations 10 "$@")
}
