# Joins the cluster, and runs until one of its daemons exits. `machine.py` writes the files.
# shellcheck shell=bash disable=SC2154

mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --make-rshared /
# The initial RAM disk mounts it with a small size and without permission to execute.
mount -o remount,exec,size=50% /run
mount --mkdir /dev/vdc /var/lib/containerd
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

cd /etc/kubernetes || exit
set -a
# shellcheck source=/dev/null
. ./variables
set +a

hostname "$name"
ip -batch network
echo 1 >/proc/sys/net/ipv4/ip_forward
seq --format /volumes/%g "$volumes" | xargs mkdir --parents

kube-proxy --kubeconfig "$PWD/kubeconfig" &
kube-network-policies --disable-nri &
kubelet --kubeconfig "$PWD/kubeconfig" --config "$PWD/kubelet.json" --node-ip "$address" \
  --node-labels "topology.kubernetes.io/zone=$zone" &
wait -n
