# `build_release VARIABLE COMMIT` builds an earlier release for the upgrade tests and exports its path. It uses the current
# dependency versions, features and profiles, so the dependencies are compiled only once.
build_release() {
  local variable=$1 released=$2 source
  if [ ! -x "target/stoa-$released" ] && git cat-file -e "$released^{commit}" 2>/dev/null; then
    source=$(mktemp -d)
    step git worktree add --force --detach "$source" "$released"
    cp Cargo.lock "$source"
    sed -i -e "s|^parquet = .*|$(grep '^parquet = ' Cargo.toml)|" -e '/^\[profile.release\]/,$d' "$source/Cargo.toml"
    sed -n '/^\[profile.release\]/,$p' Cargo.toml >>"$source/Cargo.toml"
    # These enable features of shared dependencies.
    grep -E '^(object_store|reqwest) = ' Cargo.toml | sed -i '/^\[dependencies\]/r /dev/stdin' "$source/tests/Cargo.toml"
    # The first release's openraft takes any later macros, and does not compile with ours.
    [ "$released" != 4b9ec45 ] || sed -i '/^\[dependencies\]/a openraft-macros = "=0.10.0-alpha.37"' "$source/raft/Cargo.toml"
    (cd "$source" && CARGO_TARGET_DIR="$OLDPWD/target" step cargo build --quiet --workspace --bin stoa-under-test)
    mv target/debug/stoa-under-test "target/stoa-$released"
    git worktree remove --force "$source"
    # Cargo would take its crates for ours.
    rm -rf target/debug/{deps,.fingerprint,build}/*stoa*
  fi
  if [ -x "target/stoa-$released" ]; then
    export "$variable=$PWD/target/stoa-$released"
  fi
}
