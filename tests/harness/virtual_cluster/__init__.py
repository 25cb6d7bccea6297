"""A Kubernetes cluster whose machines are emulated by QEMU. It knows nothing about Stoa.

`deploy/kubelet.sh` builds the disk and runs this package. Start reading at `cluster`. The machines run `guest`.
"""
