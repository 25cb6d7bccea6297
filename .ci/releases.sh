# `build_release VARIABLE COMMIT` builds an earlier release from Git history, with its own lock file, and exports its path.
build_release() {
  local variable=$1 released=$2 source=$PWD/target/releases/source
  if [ ! -x "target/stoa-$released" ] && git cat-file -e "$released^{commit}" 2>/dev/null; then
    rm -rf "$source" && mkdir -p "$source"
    # With new modification times, so that Cargo does not reuse the crates of another release.
    git archive "$released" | tar --extract --touch --directory "$source"
    sed -i '/^\[profile/,$d' "$source/Cargo.toml"
    # The upgrade tests move little data, so only encryption is optimized.
    printf '[profile.dev]\ndebug = false\nincremental = false\npackage.ring.opt-level = 1\n' >>"$source/Cargo.toml"
    (cd "$source" && step env -u RUSTC_WORKSPACE_WRAPPER cargo build --quiet --locked --bin stoa --target-dir ..)
    cp target/releases/debug/stoa "target/stoa-$released"
  fi
  if [ -x "target/stoa-$released" ]; then
    export "$variable=$PWD/target/stoa-$released"
  fi
}
