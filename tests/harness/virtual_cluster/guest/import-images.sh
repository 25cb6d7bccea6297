# Imports the image on each drive after the second, and stops the machine.
# shellcheck shell=bash source-path=SCRIPTDIR
. ./containerd.sh

for drive in /dev/vd[c-z]; do
  ctr --namespace k8s.io images import "$drive"
done
ctr --namespace k8s.io images list --quiet
kill "$containerd"
wait "$containerd"
mount -o remount,ro /
# Unlike other output, an urgent kernel message reaches the console before the next command.
echo '<2>All images are imported' >/dev/kmsg
busybox poweroff -f
