# Functions for the check scripts. For `source`.

: "${STOA_CI_BEGAN:=$(date +%s)}"
export STOA_CI_BEGAN
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
# Packages are installed without bytecode, so the first process that imports a module must be able to cache it.
unset PYTHONDONTWRITEBYTECODE

# Runs a command, and prints its start time, duration and CPU time.
step() {
  local seconds=$(($(date +%s) - STOA_CI_BEGAN)) TIMEFORMAT='-- %0R s, CPU %0U + %0S s'
  printf '\n== %d:%02d %s\n' $((seconds / 60)) $((seconds % 60)) "$*"
  time "$@"
}

# `stage install|lint|build|unit|test` tells whether to run that stage. STOA_STAGES selects some; the default is all.
stage() {
  [[ " ${STOA_STAGES:-$1} " == *" $1 "* ]]
}

# `python_with DIRECTORY REQUIREMENTS [PIP_OPTION]...` creates a virtual environment, unless it is up to date.
python_with() {
  local wanted fast=$repository/target/python-tools/bin
  wanted=$(cat "$2")
  [ "$wanted" != "$(cat "$1/installed.txt" 2>/dev/null)" ] || return 0
  if [ -x "$fast/uv" ]; then
    "$fast/uv" venv --quiet --clear --seed --no-project --python "$fast/python" "$1"
    step "$fast/uv" pip install --quiet --python "$1/bin/python" "${@:3}" -r - <<<"$wanted"
  else
    python3 -m venv --clear "$1"
    step "$1/bin/pip" install --quiet --no-compile --disable-pip-version-check "${@:3}" -r /dev/stdin <<<"$wanted"
  fi
  echo "$wanted" >"$1/installed.txt"
}

# Runs `cargo clippy`, unless the builds already lint through `with-clippy`.
clippy() {
  [[ ${RUSTC_WORKSPACE_WRAPPER:-} == */with-clippy ]] || step cargo clippy --quiet --locked "$@" -- -D warnings
}
