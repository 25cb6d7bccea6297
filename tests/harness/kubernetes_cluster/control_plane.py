"""Real etcd, API server, controller manager and scheduler, with Node objects in three zones."""

import json
import os
import secrets
import subprocess
from pathlib import Path
from typing import Self

from .api import PORT, REQUEST_ERRORS, Api, Informer, Json
from .network import GATEWAY
from .sandbox import SCRATCH
from .tools import run, tail, wait_for

ZONES = ("a", "b", "c")
ZONE_LABEL = "topology.kubernetes.io/zone"
HOSTNAME_LABEL = "kubernetes.io/hostname"
MACHINES_PER_ZONE = 4


class ControlPlane:
    """Runs inside the sandbox, and sets `KUBECONFIG` to a cluster administrator's credentials."""

    PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm", "openssl")
    # Not the node lifecycle controller, because the machines send no heartbeats.
    CONTROLLERS = (
        "cronjob,deployment,disruption,garbagecollector,job,namespace,persistentvolume-binder,podgc,pv-protection,"
        "pvc-protection,replicaset,root-ca-cert-publisher,serviceaccount,statefulset"
    )
    API_SERVER_OPTIONS = ("--endpoint-reconciler-type=none",)

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self._state = SCRATCH / "control-plane"
        self.kubeconfig = self._state / "kubeconfig"
        self.ca = self._state / "apiserver.crt"
        self._token = secrets.token_hex()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._informers: dict[str, Informer] = {}

    def __enter__(self) -> Self:
        self._state.mkdir()
        self._write_credentials()
        os.environ.update(KUBECONFIG=str(self.kubeconfig), KUBECACHEDIR=str(self._state / "cache"))
        etcd = "http://127.0.0.1:2379"
        self._start("etcd", "--data-dir=etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}")
        self._start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={GATEWAY}",
            f"--advertise-address={GATEWAY}",
            f"--secure-port={PORT}",
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--enable-priority-and-fairness=false",
            *self.API_SERVER_OPTIONS,
        )
        wait_for("the API server", lambda: self._serves("/readyz"))
        self.api = Api(self.ca, self._token)
        common = (f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        controllers = f"--controllers={self.CONTROLLERS}"
        self._start("kube-controller-manager", *common, controllers, f"--root-ca-file={self.ca}")
        self._start("kube-scheduler", *common)
        self._add_machines()
        return self

    def __exit__(self, *_: object) -> None:
        while self._processes:
            process = self._processes.popitem()[1]
            process.kill()
            process.wait()

    def add_machine(self, name: str, zone: str, spec: Json | None = None) -> None:
        labels = {HOSTNAME_LABEL: name, ZONE_LABEL: zone, "kubernetes.io/os": "linux"}
        status = {
            "capacity": {"cpu": "64", "memory": "512Gi", "ephemeral-storage": "1Ti", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        self.api.create("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "spec": spec, "status": status})

    def create_namespace(self, name: str, profile: str = "restricted") -> None:
        labels = {f"pod-security.kubernetes.io/{mode}": profile for mode in ("enforce", "warn")}
        self.api.create("/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        wait_for("a service account", lambda: self._serves(f"/api/v1/namespaces/{name}/serviceaccounts/default"))

    def token(self, namespace: str, account: str, spec: Json | None = None) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return str(self.api.create(path, {"spec": spec or {}})["status"]["token"])

    def watch(self, resource: str, group: str = "/api/v1") -> Informer:
        """The shared informer of a resource, such as `pods`, over all namespaces."""
        if resource not in self._informers:
            self._informers[resource] = Informer(self.api, f"{group}/{resource}", lambda: not self._processes)
        return self._informers[resource]

    def check(self) -> None:
        for name, process in self._processes.items():
            assert process.poll() is None, f"{name} exited:\n{tail(self.logs / f'{name}.log')}"

    def _add_machines(self) -> None:
        for zone in ZONES:
            for number in range(MACHINES_PER_ZONE):
                self.add_machine(f"machine-{zone}{number}", zone)

    def _write_credentials(self) -> None:
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", self._state / "accounts.key")
        (self._state / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        cluster = {"server": f"https://{GATEWAY}:{PORT}", "certificate-authority": str(self.ca)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def _start(self, program: str, *arguments: str, name: str = "") -> None:
        name = name or program
        with (self.logs / f"{name}.log").open("wb") as log:
            self._processes[name] = subprocess.Popen(
                [program, *arguments], cwd=self._state, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _serves(self, path: str) -> bool:
        self.check()
        try:
            with Api(self.ca, self._token).open("GET", path):
                return True
        except REQUEST_ERRORS:
            return False
