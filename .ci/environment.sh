# The environment that `run`, `release` and `nightly` share. For `source`, from the repository's root.

. .ci/steps.sh
. .ci/queue.sh

built=$PWD/target/debug
# With CI=true, a test that lacks a tool fails instead of skipping.
export CI=true PATH="$PATH:/usr/sbin:/sbin" CARGO_TARGET_DIR=$PWD/target
export STOA_TEST_PYTHON=$PWD/target/python/bin/python STOA_TEST_HOPSWORKS_PYTHON=$PWD/target/hopsworks/bin/python

# Filters for the Rust tests that `.ci/run` skips. `.ci/release upgrades` runs those that need the previous release,
# and `.ci/release rust` the slow ones. The `simulator` job of `.ci/run` samples faults and scenarios, but not
# federation.
upgrade_tests=release_upgrades::
slow_tests=(
  slow:: a_view_is_loaded_with_keys_of_the_command_line
  # The fixtures of 4b9ec45 and of the last versions stay. Each later one has the data of those before it.
  directories_of_version_{9,1,20,22} directories_of_{21f6716,b7a8828}
  a_mirror_equals_its_source_after_kills three_clusters_share_a_catalog a_promotion_moves_a_project
  a_lost_home_and_a_lost_member every_kept_backup_restores_its_own_state a_restore_takes_only_what_is_selected
  partitions_merge_while_they_are_empty each_row_comes_once_through_a_merge a_rolling_restart_fails_no_read
  a_restarted_survivor_that_was_behind partitions_recover_during_a_move a_project_in_a_pool_has_its_nodes
  a_leader_whose_disk_hangs an_emptied_node_is_rebuilt_automatically client_certificates_stay_revoked
  a_damaged_or_missing_file_or_a_wrong_key a_node_that_cannot_read_its_certificate
  bad_requests_are_refused_by_name an_interrupted_load_resumes_and_a_repeated one_full_disk_moves_leaders
  a_replaced_node_ rows_are_rejected_at_the_memory_limit each_cluster_of_a_federation_enforces
  interrupted_backups_and_restores before_cluster_version_22_a_removal bad_peers_use_bounded_memory
  a_node_asks_for_huge_pages a_crash_loop_accumulates an_extension_survives_export
)
# This test needs an idle machine: its split aborts if it pauses writes for over 4 s. `.ci/release kafka` runs it.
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

# `lint_thin_client [OPTION]...` lints the client without its default features. The workspace build always enables them.
# This only checks the client's dependencies and optimizes nothing. Its own directory keeps it from locking that build.
lint_thin_client() {
  CARGO_TARGET_DIR=$PWD/target/thin-client CARGO_PROFILE_DEV_OPT_LEVEL=0 CFLAGS='-O0 -g0' \
    step cargo clippy --quiet --locked --package stoa-client --no-default-features "$@" -- -D warnings
}

# `python_tests [OPTION]...` runs both suites that use the installed wheel, even if the first one fails.
python_tests() {
  local status=0
  STOA_STAGES=test python/check "$@" || status=$?
  tests/platform/check "$@" || status=$?
  return "$status"
}

# `http_tests PATH... [OPTION]...` runs HTTP and Java tests. The paths are relative to tests/http.
http_tests() {
  (cd tests/http && step "$STOA_TEST_PYTHON" -m pytest -q -ra -p no:cacheprovider --durations 10 "$@")
}
