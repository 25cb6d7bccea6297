# The builds and the command line that the `release` and `nightly` tiers share. For `source`, from the repository's root.
# A tier defines one function per part, lists them in `parts`, and calls `run_tier`.

. .ci/environment.sh
. .ci/releases.sh

release=$PWD/target/release
# These Kafka tests run in `nightly streams`, and all others in `release kafka`.
stream_tests=(test_debezium.py test_failover.py)
# These platform tests run in `release wheel`, and all others in `nightly recovery`.
release_platform_tests=(test_previous_release.py test_platform_model.py)

# The build of `.ci/run`. After that has run, this compiles nothing.
test_build() {
  use_test_build
  build_tests
}

# The binaries and the wheel that a release ships. All parts share this one optimized build.
release_build() {
  local venv=$PWD/target/wheel-check
  deploy/packaging/compile
  STOA_STAGES=install python/check
  step "$venv/bin/pip" install --quiet --no-index --no-deps --no-build-isolation --force-reinstall \
    target/compiled/*.whl python/feast-stoa
  export STOA_PROGRAM=$release/stoa STOA_INGEST_PROGRAM=$release/stoa-ingest STOA_PYTHON=$venv/bin/python
  export STOA_CONTROLLER_PROGRAM=$release/stoa-controller
}

# `stoa-bench` shares its crates with `stoa`, and some benchmarks run that binary.
bench_build() { step cargo build --release --locked -p stoa -p stoa-bench; }

# Builds images on local stand-ins for their base images, so that no registry is needed.
use_stand_ins() {
  if ! hash buildah debootstrap 2>/dev/null; then
    step apt-get update --quiet
    step apt-get install -y --no-install-recommends buildah debootstrap
  fi
  export STOA_STAND_INS=1
}

# The wheel of `release_build`, with the packages that the slow Python tests need.
slow_python_build() {
  release_build
  STOA_STAGES=install python/check --full
  export FEAST_SEEDS=20
}

# The commit that is checked out. Prints nothing if there are uncommitted changes, or no Git repository.
clean_commit() {
  local changes
  if changes=$(git status --porcelain 2>/dev/null) && [ -z "$changes" ]; then git rev-parse HEAD; fi
}

# Prints the last commit on which each part passed. Fails unless that is the current commit for all of them.
print_status() {
  local part passed current status=0
  current=$(clean_commit)
  for part in "$@"; do
    passed=$(git rev-parse --quiet --verify "refs/ci/passed/$part") || passed=never
    printf '%-18s %.9s\n' "$part" "$passed"
    [ "$passed" = "$current" ] || status=1
  done
  return "$status"
}

usage() {
  cat <<END
Usage: $0 [PART]...
       $0 --list | --status

Runs these parts, or all. Each installs and builds what it needs, and logs to target/ci/PART.txt while it runs.
A part that passes in a clean checkout records the commit as the Git ref refs/ci/passed/PART. --status prints those
commits, and exits with status 1 unless every part has passed on the current one.

$parts
END
}

run_tier() {
  local names part commit
  mapfile -t names < <(cut -d ' ' -f 1 <<<"$parts")
  case ${1:-} in
    --help | -h) usage; exit ;;
    --list) printf '%s\n' "${names[@]}"; exit ;;
    --status) print_status "${names[@]}"; exit ;;
    '') set -- "${names[@]}" ;;
  esac
  for part in "$@"; do
    [[ " ${names[*]} " == *" $part "* ]] || { usage >&2 && exit 2; }
  done
  for part in "$@"; do
    commit=$(clean_commit)
    queue 1 "$part"
    if [[ " ${failed[*]} " != *" $part "* && -n $commit && $commit == "$(clean_commit)" ]]; then
      git update-ref "refs/ci/passed/$part" "$commit"
    fi
  done
  report
}
