# Functions for the check scripts. For `source`.

: "${STOA_CI_BEGAN:=$(date +%s)}"
export STOA_CI_BEGAN
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
# Packages are installed without bytecode, so the first process that imports a module must be able to cache it.
unset PYTHONDONTWRITEBYTECODE
# The newest Python. Feast holds `.python-version` back, because it needs pandas 2.
latest_python=3.15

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

# `python_with DIRECTORY REQUIREMENTS [PIP_OPTION]...` creates a virtual environment with the Python that
# `python_version` or else `.python-version` names, unless it already has that interpreter and these requirements.
python_with() {
  local wanted python uv=$repository/target/uv/bin/uv version=${python_version:-$(<"$repository/.python-version")}
  # The interpreter itself, not a version manager's shim or a link in another virtual environment.
  python=$("python$version" -c 'import os, sys; print(os.path.realpath(sys.executable))') || {
    echo "error: install Python $version and add it to PATH" >&2
    return 1
  }
  wanted=$(echo "# $python, $("$python" --version)" && cat "$2")
  [ "$wanted" != "$(cat "$1/installed.txt" 2>/dev/null)" ] || return 0
  if [ -x "$uv" ]; then
    "$uv" venv --quiet --clear --seed --no-project --python "$python" "$1"
    step "$uv" pip install --quiet --python "$1/bin/python" "${@:3}" -r - <<<"$wanted"
  else
    "$python" -m venv --clear "$1"
    step "$1/bin/pip" install --quiet --no-compile --disable-pip-version-check "${@:3}" -r /dev/stdin <<<"$wanted"
  fi
  echo "$wanted" >"$1/installed.txt"
}

# `use_target TARGET` selects a toolchain that compiles for the target. If the installed one lacks its standard library,
# that is conda-forge's, or rustup adds the library where there is no micromamba. conda-forge's compiler is older than
# `rust-version`, so pass `--ignore-rust-version` to Cargo.
use_target() {
  local prefix=$repository/target/cross-rust
  has_library() { [ -d "$(rustc --print target-libdir --target "$1")" ]; }
  ! has_library "$1" || return 0
  command -v micromamba >/dev/null || { step rustup target add "$1" && return; }
  [ -x "$prefix/bin/cargo" ] || step micromamba create --yes --quiet --prefix "$prefix" --override-channels -c conda-forge \
    --no-deps rust=1.96.0 rust-{src,std-x86_64-unknown-linux-gnu,std-aarch64-apple-darwin}=1.96.0
  PATH=$prefix/bin:$PATH
  # conda-forge has no library for Linux on arm64 at this version, so Cargo compiles it.
  has_library "$1" || export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_unwind
}

# Runs `cargo clippy`, unless the builds already lint through `with-clippy`.
clippy() {
  [[ ${RUSTC_WORKSPACE_WRAPPER:-} == */with-clippy ]] || step cargo clippy --quiet --locked "$@" -- -D warnings
}
