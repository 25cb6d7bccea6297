#!/usr/bin/env bash
# Provides a Kubernetes cluster with real kubelets, on emulated machines in a private network.
set -euo pipefail
shopt -s inherit_errexit
umask 022

usage() {
  cat <<'END'
Usage: deploy/kubelet.sh tools | system | disk | images
       deploy/kubelet.sh up [COMMAND]...
       deploy/kubelet.sh enter COMMAND...

Each stage first runs the earlier ones, unless their results in target/kubelet are up to date.

  tools   Install the Kubernetes programs, CoreDNS and a controller of network policies
  system  Install Debian with a kernel and containerd in a directory
  disk    Build a disk from it, with the kubelet, kube-proxy and that controller
  images  Build a second disk, on which the image in target/packages is unpacked
  up      Start the cluster, run the command with its KUBECONFIG, and stop it. Without a command, run until interrupted
  enter   Run a command with the cluster of a running `up`

Environment:
  STOA_MACHINES  The number of machines, from 1 to 3 [default: 1]

Needs Linux on x86-64, root, Go, what deploy/e2e.sh needs, debootstrap, e2fsprogs, and QEMU 10 or later.
END
}

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=$repository/target/kubelet
harness=$repository/tests/harness/virtual_cluster
conda_packages=(kubernetes-node=1.34 coredns=1.8)
policy_controller=sigs.k8s.io/kube-network-policies/cmd@v0.8.0
debian_packages=busybox-static,containerd,containernetworking-plugins,iproute2,iptables,linux-image-cloud-amd64,runc
export PYTHONPATH=$repository/tests/harness PATH=$cache/tools/bin:$PATH:/usr/sbin:/sbin

fail() {
  printf 'error: %s\n' "$1" >&2
  exit 1
}

# `cached STAGE INPUT...` runs build_STAGE, unless it has succeeded with the same inputs.
cached() {
  local stamp=$cache/$1.inputs
  [ "$(cat "$stamp" 2>/dev/null)" != "${*:2}" ] || return 0
  echo "Running the stage $1" >&2
  rm -f "$stamp"
  "build_$1"
  echo "${*:2}" >"$stamp"
}

versions() { stat --format '%n %s %y' "$@"; }

tools() {
  mkdir -p "$cache/logs"
  "$repository/deploy/e2e.sh" --prepare
  cached tools "${conda_packages[@]}" "$policy_controller"
}

build_tools() {
  rm -rf "$cache/tools"
  micromamba create --yes --quiet --prefix "$cache/tools" --override-channels -c conda-forge "${conda_packages[@]}"
  CGO_ENABLED=0 GOBIN=$cache/tools/bin go install -ldflags=-s "$policy_controller"
  mv "$cache"/tools/bin/{cmd,kube-network-policies}
}

system() {
  tools
  cached system "$debian_packages"
}

build_system() {
  rm -rf --one-file-system "$cache/system"
  unshare --mount debootstrap --variant=minbase --include="$debian_packages" bookworm "$cache/system" \
    >"$cache/logs/system.log" || fail "debootstrap failed. See $cache/logs/system.log"
  rm -rf "$cache"/system/var/cache/apt/archives/*.deb "$cache"/system/var/lib/apt/lists/*
  # These are copies of the host's.
  truncate --size 0 "$cache"/system/etc/{hostname,resolv.conf}
}

disk() {
  system
  cached disk "$(versions "$cache"/{tools,system}.inputs)" "$(cksum <"$harness/guest/init")"
}

build_disk() {
  install "$harness/guest/init" "$cache/system"
  install "$cache"/tools/bin/{kubelet,kube-proxy,kube-network-policies} "$cache/system/usr/local/bin"
  cp "$cache"/system/boot/vmlinuz-* "$cache/kernel"
  cp "$cache"/system/boot/initrd.img-* "$cache/initrd"
  rm -f "$cache/disk.ext4"
  # The file is sparse.
  mke2fs -q -t ext4 -d "$cache/system" "$cache/disk.ext4" 32G
  build_pause_image
}

# The process that holds a pod's namespaces, as a file for `docker load`.
build_pause_image() {
  local files=$cache/pause digest
  mkdir -p "$files"
  tar --create --file "$files/layer.tar" --directory "$cache/system/bin" busybox
  digest=$(sha256sum <"$files/layer.tar")
  cat >"$files/config.json" <<END
{"architecture": "amd64", "os": "linux", "config": {"Entrypoint": ["/busybox", "sleep", "365d"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:${digest%% *}"]}}
END
  echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >"$files/manifest.json"
  tar --create --file "$cache/pause.tar" --directory "$files" config.json layer.tar manifest.json
}

images() {
  image=$(compgen -G "$repository/target/packages/stoa-*-image-x86_64.tar") ||
    fail 'target/packages has no image. Run deploy/packaging/release compile assemble image'
  disk
  cached images "$(versions "$cache/disk.inputs" "$image")" "$(cksum <"$harness/import-images")"
}

build_images() {
  local store=$cache/image-store
  rm -rf --one-file-system "$store" "$cache/images.ext4"
  mkdir "$store"
  unshare --mount --net --pid --fork --kill-child "$harness/import-images" "$cache/system" "$store" "$cache/pause.tar" "$image" \
    >"$cache/logs/images.log" 2>&1 || fail "the import failed. See $cache/logs/images.log"
  mke2fs -q -t ext4 -d "$store" "$cache/images.ext4" 32G
  rm -rf --one-file-system "$store"
}

up() {
  # With version 7.2, both cores of a machine can loop forever when its first pods start.
  [[ $(qemu-system-x86_64 --version) == *' version '[1-9][0-9]* ]] ||
    fail 'qemu-system-x86_64 must have version 10 or later. Debian 12 has it in bookworm-backports'
  images
  # This process becomes the one that holds the sandbox's namespaces.
  echo $$ >"$cache/pid"
  exec python3 -u -m virtual_cluster "$cache" "${STOA_MACHINES:-1}" "$@"
}

enter() {
  local pid kubeconfig=/run/cluster-kubeconfig
  pid=$(cat "$cache/pid" 2>/dev/null) && [ -e "/proc/$pid/root$kubeconfig" ] ||
    fail 'no cluster is ready. Run deploy/kubelet.sh up'
  export KUBECONFIG=$kubeconfig PATH=${STOA_KUBERNETES_TOOLS:-$repository/target/kubernetes/bin}:$PATH
  # As in `up`, the user's proxies must play no part.
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  exec nsenter --target "$pid" --net --mount --pid="/proc/$pid/ns/pid_for_children" --wdns="$PWD" -- "$@"
}

case ${1:-}:$# in
  tools:1 | system:1 | disk:1 | images:1 | up:*) "$@" ;;
  enter:1) usage >&2 && exit 2 ;;
  enter:*) "$@" ;;
  --help:1 | -h:1) usage ;;
  *) usage >&2 && exit 2 ;;
esac
