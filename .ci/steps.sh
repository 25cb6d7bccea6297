# How the checks run their steps, one after the other and side by side. For `source`.

: "${STOA_CI_BEGAN:=$(date +%s)}"
export STOA_CI_BEGAN

# Prints the minute and a command, and runs it.
step() {
  local seconds=$(($(date +%s) - STOA_CI_BEGAN))
  printf '\n== %d:%02d %s\n' $((seconds / 60)) $((seconds % 60)) "$*"
  "$@"
}

declare -A lanes=()

# After a failure: what the others have printed so far. An installation is left to end, since half of one would make tests skip.
give_up_lanes() {
  local name
  for name in "${!lanes[@]}"; do
    [ "$name" = install ] || kill -- "-${lanes[$name]}" 2>/dev/null || true
    wait "${lanes[$name]}" || true
    printf '\n== %s, given up; its last lines:\n' "$name"
    tail -n 20 "target/lanes/$name.txt"
  done
}

# `beside NAME COMMAND...` begins a command or function, in a group of processes of its own, and keeps what it prints for `finish`.
beside() {
  mkdir -p target/lanes
  trap give_up_lanes EXIT
  set -m
  ("${@:2}") </dev/null >"target/lanes/$1.txt" 2>&1 &
  set +m
  lanes[$1]=$!
}

# `finish NAME` waits for it, prints what it has printed, and fails if it has failed.
finish() {
  local status=0
  wait "${lanes[$1]}" || status=$?
  unset "lanes[$1]"
  cat "target/lanes/$1.txt"
  [ "$status" = 0 ] || printf '\n%s: failed with status %d\n' "$1" "$status"
  return "$status"
}

# From here on this shell and what it starts get a core only when nobody else wants it.
yield_cores() {
  local shell=$BASHPID
  chrt --idle --pid 0 "$shell" 2>/dev/null || renice -n 19 -p "$shell" >/dev/null
}

# Runs `cargo clippy`, unless the builds already lint through `with-clippy`.
clippy() {
  [[ ${RUSTC_WORKSPACE_WRAPPER:-} == */with-clippy ]] || step cargo clippy --quiet --locked "$@" -- -D warnings
}

# The tests of `cargo test --workspace` that only `.ci/full` runs. The first three need builds of earlier releases.
slow_tests=(upgraded_from_33688c3 two_programs:: the_program_that_was_released_first
  killing_the_storage_never_leaves_a_false_backup damaged_files::a_node_with_a_damaged_file)
