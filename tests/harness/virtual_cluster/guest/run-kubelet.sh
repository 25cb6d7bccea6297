# Joins the cluster, and runs until containerd, the kubelet or kube-proxy exits. `machine.py` writes the files.
# shellcheck shell=bash source-path=SCRIPTDIR disable=SC2154
. ./containerd.sh
cd /etc/kubernetes || exit
# shellcheck source=/dev/null
. ./variables

hostname "$name"
ip -batch network
echo 1 >/proc/sys/net/ipv4/ip_forward
seq --format /volumes/%g "$volumes" | xargs mkdir --parents

kube-proxy --kubeconfig "$PWD/kubeconfig" &
kubelet --kubeconfig "$PWD/kubeconfig" --config "$PWD/kubelet.json" --node-ip "$address" \
  --node-labels "topology.kubernetes.io/zone=$zone" &
wait -n
