# Prepares the kernel and starts containerd. For `source`.
# shellcheck shell=bash

mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --make-rshared /
# The initial RAM disk mounts it with a small size and without permission to execute.
mount -o remount,exec,size=50% /run
modprobe --all overlay virtio_net virtio_rng
ip link set lo up
# Containers inherit this.
ulimit -n 1048576

cat >/etc/containerd/config.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
END
containerd --log-level warn &
containerd=$!
until ctr version >/dev/null; do kill -0 "$containerd"; done
