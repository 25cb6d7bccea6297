# What the release scripts share. For `source`; it changes to the repository's root.

set -euo pipefail
shopt -s inherit_errexit
umask 022
cd -P "$(dirname "${BASH_SOURCE[0]}")/../.."
. .ci/steps.sh

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
programs=(stoa stoa-ingest stoa-controller)
compiled=$PWD/target/compiled
packages=$PWD/target/packages
tools=$PWD/target/packaging-python
PATH=${STOA_KUBERNETES_TOOLS:-$PWD/target/kubernetes/bin}:$PATH:/usr/sbin:/sbin

# Not in /tmp, which may be too small for an image or forbid running programs.
mkdir -p target
work=$(mktemp -d "$PWD/target/packaging.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT

fail() {
  printf 'error: %s\n' "$1" >&2
  exit 1
}

need() {
  local name
  for name in "$@"; do
    command -v "$name" >/dev/null || fail "$name is not installed. See docs/internals/releasing.md"
  done
}

# `choose 'NAME...' [ARGUMENT]...` sets `chosen` to the arguments, or to all names. Any other argument prints the
# comment at the top of the script.
choose() {
  local name
  for name in "${@:2}"; do
    [[ " $1 " != *" $name "* ]] || continue
    sed -n '1d; /^#/!q; s/^# \?//p' "deploy/packaging/${0##*/}"
    [[ $name != --help && $name != -h ]] || exit 0
    fail "unknown argument '$name'"
  done
  chosen=("${@:2}")
  (($# > 1)) || read -ra chosen <<<"$1"
}

check_packages() {
  [ -f "$packages/SHA256SUMS" ] || fail "$packages has no artifacts. Run deploy/packaging/release"
  env -C "$packages" sha256sum --check --strict --quiet SHA256SUMS
}

install_python_tools() {
  python_with "$tools" <(grep -E '^(maturin|hatchling)==' python/requirements.txt && cat deploy/packaging/requirements.txt)
}

# Needs no container engine. The storage is private, so that stand-ins never replace the user's images.
builder() {
  BUILDAH_ISOLATION=chroot buildah --storage-driver vfs --root "$repository/target/images/$1" --runroot "$work/run" "${@:2}"
}
