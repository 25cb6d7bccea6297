# Builds the previous release from Git history, with its own lock file. For `source`, from the repository's root.
# Each product is kept as target/NAME-COMMIT. Without the history, nothing is built or exported.

previous_release=$(<tests/previous-release)

# `build_release VARIABLE NAME CARGO_OPTION...` builds the file NAME, and exports its path.
build_release() {
  local variable=$1 name=$2 source=$PWD/target/releases/$previous_release kept=$PWD/target/$2-$previous_release
  if [ ! -e "$kept" ] && git cat-file -e "$previous_release^{commit}" 2>/dev/null; then
    if [ ! -d "$source" ]; then
      rm -rf target/releases && mkdir -p "$source.partial"
      git archive "$previous_release" | tar --extract --directory "$source.partial"
      sed -i '/^\[profile/,$d' "$source.partial/Cargo.toml"
      # The upgrade tests move little data, so only encryption is optimized.
      printf '[profile.dev]\ndebug = false\nincremental = false\npackage.ring.opt-level = 1\n' \
        >>"$source.partial/Cargo.toml"
      mv "$source.partial" "$source"
    fi
    (cd "$source" && step env -u RUSTC_WORKSPACE_WRAPPER cargo build --quiet --locked --target-dir .. "${@:3}")
    cp "target/releases/debug/$name" "$kept"
  fi
  [ ! -e "$kept" ] || export "$variable=$kept"
}

build_released_program() { build_release STOA_TEST_RELEASED stoa --bin stoa; }

build_released_controller() { build_release STOA_TEST_RELEASED_CONTROLLER stoa-controller --package stoa-controller; }

# The Python package, in a directory for PYTHONPATH. It needs the environment that `python/check` installs.
build_released_package() {
  local extension='' package=$PWD/target/package-$previous_release
  build_released_program
  PYO3_BUILD_EXTENSION_MODULE=1 PYO3_PYTHON=$PWD/target/wheel-check/bin/python \
    build_release extension lib_native.so --package stoa-python
  [ -n "$extension" ] || return 0
  rm -rf "$package" && mkdir -p "$package/stoa/bin"
  git archive "$previous_release:python/package" | tar --extract --directory "$package"
  ln "$extension" "$package/stoa/_native.abi3.so"
  ln "$STOA_TEST_RELEASED" "$package/stoa/bin/stoa"
  export STOA_TEST_RELEASED_PACKAGE=$package
}
