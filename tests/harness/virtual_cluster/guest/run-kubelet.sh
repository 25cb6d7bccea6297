# Joins the cluster, and runs until one of its daemons exits. `machine.py` writes the files.
# shellcheck shell=bash source-path=SCRIPTDIR disable=SC2154
. ./containerd.sh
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
