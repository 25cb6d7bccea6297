"""Size-limited, expandable volumes in memory. The default class ties them to a machine, and `zonal` to a zone."""

import json
import string
from pathlib import Path

from .api import Json, path_of
from .control_plane import HOSTNAME_LABEL, ZONE_LABEL, ControlPlane
from .sandbox import SCRATCH
from .tools import run

_DRIVER = "tmpfs.stoa.internal"
_VOLUMES = "/api/v1/persistentvolumes"
_UNITS = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9, "T": 10**12, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30, "Ti": 2**40}


def quantity(text: str) -> float:
    number = text.rstrip(string.ascii_letters)
    unit = text[len(number) :]
    return float(number) / 1000 if unit == "m" else float(number) * _UNITS[unit]


def directory(claim: Json) -> Path:
    return SCRATCH / "volumes" / f"pvc-{claim['metadata']['uid']}"


class Provisioner:
    def __init__(self, plane: ControlPlane) -> None:
        self._api = plane.api
        self._claims = plane.watch("persistentvolumeclaims")
        self._volumes = plane.watch("persistentvolumes")
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": _DRIVER,
            "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": True,
        }
        classes = json.dumps(storage_class) + json.dumps(storage_class | {"metadata": {"name": "zonal"}})
        run("kubectl", "apply", "--server-side", "--validate=false", "-f", "-", stdin=classes)

    def reconcile(self) -> None:
        for claim in self._claims.items():
            size = claim["spec"]["resources"]["requests"]["storage"]
            machine = claim["metadata"].get("annotations", {}).get("volume.kubernetes.io/selected-node")
            phase = claim["status"]["phase"]
            if phase == "Pending" and machine and not self._volumes.get(None, directory(claim).name):
                self._provision(claim, size, machine)
            elif phase == "Bound" and quantity(size) > quantity(claim["status"]["capacity"]["storage"]):
                self._expand(claim, size)
        for volume in self._volumes.items():
            if volume["status"]["phase"] == "Released":
                self._delete(volume)

    def _provision(self, claim: Json, size: str, machine: str) -> None:
        path = directory(claim)
        if not path.is_mount():
            run("mount", "--mkdir", "-t", "tmpfs", "-o", f"size={quantity(size):.0f},mode=755", "volume", path)
            # As on a new ext4 file system.
            (path / "lost+found").mkdir(0o700)
        key = ZONE_LABEL if claim["spec"]["storageClassName"] == "zonal" else HOSTNAME_LABEL
        place = self._api.get(f"/api/v1/nodes/{machine}")["metadata"]["labels"][key]
        term = {"matchExpressions": [{"key": key, "operator": "In", "values": [place]}]}
        spec = {
            "capacity": {"storage": size},
            "accessModes": claim["spec"]["accessModes"],
            "storageClassName": claim["spec"]["storageClassName"],
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "csi": {"driver": _DRIVER, "volumeHandle": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "persistentVolumeReclaimPolicy": "Delete",
        }
        metadata = {"name": path.name, "annotations": {"pv.kubernetes.io/provisioned-by": _DRIVER}}
        self._api.create(_VOLUMES, {"metadata": metadata, "spec": spec})

    def _expand(self, claim: Json, size: str) -> None:
        run("mount", "-o", f"remount,size={quantity(size):.0f}", directory(claim))
        capacity = {"capacity": {"storage": size}}
        self._api.patch(f"{_VOLUMES}/{claim['spec']['volumeName']}", {"spec": capacity})
        self._api.patch(path_of("persistentvolumeclaims", claim) + "/status", {"status": capacity})

    def _delete(self, volume: Json) -> None:
        path = Path(volume["spec"]["csi"]["volumeHandle"])
        if path.is_mount():
            run("umount", "--lazy", path)
        self._api.delete(f"{_VOLUMES}/{volume['metadata']['name']}")
