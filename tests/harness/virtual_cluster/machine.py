"""The addresses, configuration files and volumes of one machine."""

import json
import shlex
from collections.abc import Sequence
from dataclasses import dataclass

from kubernetes_cluster.api import PORT, Json
from kubernetes_cluster.control_plane import HOSTNAME_LABEL, ZONES
from kubernetes_cluster.network import GATEWAY

from . import dns

STORAGE_CLASS = "local"

# The lowest that IPv6 allows, and less than that of any common overlay network.
_MTU = 1280
# A released volume is not used again, so this limits the number of tests on one cluster.
_VOLUMES = 64


@dataclass(frozen=True)
class Machine:
    # From 1.
    number: int

    @property
    def zone(self) -> str:
        return ZONES[self.number - 1]

    @property
    def name(self) -> str:
        return f"machine-{self.zone}"

    @property
    def mac(self) -> str:
        return f"02:00:00:00:01:{self.number:02x}"

    @property
    def ip(self) -> str:
        return f"10.244.0.{10 + self.number}"

    @property
    def pod_network(self) -> str:
        return f"10.244.{self.number}.0/24"

    @property
    def route(self) -> str:
        """The command of `ip` with which others reach this machine's pods."""
        return f"route add {self.pod_network} via {self.ip}"

    def files(self, machines: Sequence[Machine], kubeconfig: str, ca: str, token: str) -> dict[str, str]:
        """What `guest/run-kubelet.sh` reads, by path."""
        network = [
            f"address add {self.ip}/24 dev eth0",
            f"link set eth0 mtu {_MTU} up",
            # A Service's address needs a route before kube-proxy's rules translate it. The gateway has none out.
            f"route add default via {GATEWAY}",
            *(other.route for other in machines if other != self),
        ]
        variables = {"name": self.name, "zone": self.zone, "address": self.ip, "volumes": str(_VOLUMES)}
        # The controller of network policies expects to run in a pod.
        variables |= {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        return {
            "run/secrets/kubernetes.io/serviceaccount/ca.crt": ca,
            "run/secrets/kubernetes.io/serviceaccount/token": token,
            "etc/hosts": f"127.0.0.1 localhost\n{self.ip} {self.name}\n",
            "etc/cni/net.d/pods.conflist": json.dumps(self._cni()),
            "etc/kubernetes/kubeconfig": kubeconfig,
            "etc/kubernetes/kubelet.json": json.dumps(_KUBELET),
            "etc/kubernetes/network": "".join(f"{line}\n" for line in network),
            "etc/kubernetes/variables": "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items()),
        }

    def volumes(self) -> list[Json]:
        """Directories that root owns. Unlike with `hostPath`, the kubelet applies `fsGroup` to them."""
        term = {"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": [self.name]}]}
        spec = {
            "capacity": {"storage": "5Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": STORAGE_CLASS,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        return [
            {"metadata": {"name": f"{self.name}-{number}"}, "spec": spec | {"local": {"path": f"/volumes/{number}"}}}
            for number in range(1, _VOLUMES + 1)
        ]

    def _cni(self) -> Json:
        # All traffic of a pod is routed, so kube-proxy's rules apply without filtering on a bridge.
        ipam = {"type": "host-local", "ranges": [[{"subnet": self.pod_network}]], "routes": [{"dst": "0.0.0.0/0"}]}
        return {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "mtu": _MTU, "ipam": ipam}]}


# All delays keep their defaults.
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "clusterDomain": dns.DOMAIN,
    "clusterDNS": [dns.SERVICE_IP],
    "resolvConf": "",
    # The API server has no client certificate, and nothing outside the sandbox can reach a machine.
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
}
