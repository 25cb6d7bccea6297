"""Cluster DNS. CoreDNS runs beside the control plane, and pods reach it through a Service."""

from pathlib import Path

from kubernetes_cluster.api import Api
from kubernetes_cluster.network import GATEWAY

DOMAIN = "cluster.local"
SERVICE_IP = "10.96.0.10"


def corefile(kubeconfig: Path) -> str:
    """Caches for 30 s, also that a name does not exist. Names outside the cluster are refused."""
    return f"""{DOMAIN}:53 {{
        bind {GATEWAY}
        errors
        cache 30
        kubernetes {DOMAIN} {{
            kubeconfig {kubeconfig}
            ttl 30
        }}
    }}
    """


def create_service(api: Api) -> None:
    name = "kube-dns"
    ports = [{"name": protocol.lower(), "port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    service = {"metadata": {"name": name}, "spec": {"clusterIP": SERVICE_IP, "ports": ports}}
    api.create("/api/v1/namespaces/kube-system/services", service)
    endpoints = {
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [GATEWAY]}],
        "ports": ports,
    }
    api.create("/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices", endpoints)
