"""The real control plane, with DNS, local volumes, and machines that run the kubelet, containerd and kube-proxy."""

from pathlib import Path

from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import run, wait_for

from . import dns, qemu
from .machine import STORAGE_CLASS, Machine

_BOOT_SECONDS_MAX = 900


class VirtualCluster(ControlPlane):
    """Runs inside the sandbox. Without the node lifecycle controller, a slow machine does not lose its pods."""

    CONTROLLERS = f"{ControlPlane.CONTROLLERS},endpointslice"
    API_SERVER_OPTIONS = ("--kubelet-preferred-address-types=InternalIP",)

    def __init__(self, cache: Path, machines: int) -> None:
        super().__init__(cache / "logs")
        self._cache = cache
        self._machines = [Machine(number) for number in range(1, machines + 1)]

    def _add_machines(self) -> None:
        for machine in self._machines:
            self._boot(machine)
        (SCRATCH / "Corefile").write_text(dns.corefile(self.kubeconfig))
        self._start("coredns", "-conf", str(SCRATCH / "Corefile"))
        dns.create_service(self.api)
        self._create_volumes()
        wait_for("the machines to be ready", self._are_ready, _BOOT_SECONDS_MAX)

    def _boot(self, machine: Machine) -> None:
        tap = machine.name
        run("ip", "-batch", "-", stdin=f"tuntap add {tap} mode tap\nlink set {tap} master pods up\n{machine.route}")
        archive = SCRATCH / f"{machine.name}.tar"
        kubeconfig = run("kubectl", "config", "view", "--raw", "--flatten")
        files = machine.files(self._machines, kubeconfig, self.ca.read_text(), self._token)
        qemu.write_archive(archive, files)
        self._start(
            *qemu.command(self._cache, archive),
            *("-netdev", f"tap,id=network,ifname={tap},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=network,mac={machine.mac}"),
            name=machine.name,
        )

    def _create_volumes(self) -> None:
        storage_class = {
            "metadata": {"name": STORAGE_CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        self.api.create("/apis/storage.k8s.io/v1/storageclasses", storage_class)
        for machine in self._machines:
            for volume in machine.volumes():
                self.api.create("/api/v1/persistentvolumes", volume)

    def _are_ready(self) -> bool:
        self.check()
        conditions = [each for node in self.watch("nodes").items() for each in node["status"].get("conditions", [])]
        return sum((each["type"], each["status"]) == ("Ready", "True") for each in conditions) == len(self._machines)
