"""A Kubernetes cluster without a container engine. It knows nothing about Stoa.

Start reading at `control_plane`, which runs the real programs, and `kubelet`, which stands in for the machines.
"""
