"""The volumes of one pod, as directories for its containers to mount."""

import os
import shutil
import tempfile
from pathlib import Path

from . import provisioner
from .api import Json
from .control_plane import ControlPlane
from .references import MissingError, References


class Volumes:
    def __init__(self, plane: ControlPlane, pod: Json, root: Path) -> None:
        self.paths: dict[str, Path] = {}
        self._plane, self._pod, self._root = plane, pod, root
        self._group: int | None = pod["spec"]["securityContext"].get("fsGroup")
        self._published: dict[Path, dict[str, bytes]] = {}
        self._token = ""

    def refresh(self, references: References) -> None:
        """Creates the volumes or updates their files. Raises `MissingError`."""
        for volume in self._pod["spec"].get("volumes", []):
            name = volume["name"]
            (kind,) = volume.keys() - {"name"}
            if name not in self.paths:
                self.paths[name] = self._claim(volume[kind]) if kind == "persistentVolumeClaim" else self._empty(name)
            if kind not in ("persistentVolumeClaim", "emptyDir"):
                files = self._files(kind, volume[kind], references)
                self._publish(self.paths[name], files, volume[kind]["defaultMode"])

    def is_projected(self, name: str) -> bool:
        return self.paths[name] in self._published

    def _empty(self, name: str) -> Path:
        path = self._root / name
        path.mkdir(parents=True)
        path.chmod(0o777)
        self._share(path, 0o660)
        return path

    def _claim(self, source: Json) -> Path:
        claim = self._plane.watch("persistentvolumeclaims").get(self._pod["metadata"]["namespace"], source["claimName"])
        if not claim or claim["status"]["phase"] != "Bound":
            raise MissingError(f"claim {source['claimName']} is not bound")
        path = provisioner.directory(claim)
        self._share(path, 0o660)
        return path

    def _files(self, kind: str, source: Json, references: References) -> dict[str, bytes]:
        match kind:
            case "secret" | "configMap":
                keys = {item["path"]: item["key"] for item in source.get("items", [])}
                data = references.data(kind, source, list(keys.values()))
                return {path: data[key] for path, key in keys.items() if key in data} if keys else data
            case "downwardAPI":
                container = self._pod["spec"]["containers"][0]
                return {item["path"]: (references.value(item, container) or "").encode() for item in source["items"]}
            case "serviceAccountToken":
                self._token = self._token or self._request_token()
                return {source["path"]: self._token.encode()}
            case "projected":
                parts = [self._files(key, each[key], references) for each in source["sources"] for key in each]
                return {path: content for part in parts for path, content in part.items()}
        raise NotImplementedError(f"{kind} volumes")

    def _request_token(self) -> str:
        metadata = self._pod["metadata"]
        owner = {"apiVersion": "v1", "kind": "Pod", "name": metadata["name"], "uid": metadata["uid"]}
        spec = {"boundObjectRef": owner, "expirationSeconds": 86_400}
        return self._plane.token(metadata["namespace"], self._pod["spec"]["serviceAccountName"], spec)

    def _publish(self, path: Path, files: dict[str, bytes], mode: int) -> None:
        """Replaces all files at once by switching the link `..data`, as the kubelet does."""
        if self._published.get(path) == files:
            return
        version = Path(tempfile.mkdtemp(prefix="..", dir=path))
        version.chmod(0o755)
        for name, content in files.items():
            (version / name).parent.mkdir(parents=True, exist_ok=True)
            (version / name).write_bytes(content)
            (version / name).chmod(mode)
        self._share(version, 0o440)
        (path / "..next").symlink_to(version.name)
        (path / "..next").replace(path / "..data")
        wanted, present = set(os.listdir(version)), set(os.listdir(path)) - {"..data", version.name}
        for name in wanted - present:
            (path / name).symlink_to(f"..data/{name}")
        for name in present - wanted:
            if (path / name).is_symlink():
                (path / name).unlink()
            else:
                shutil.rmtree(path / name)
        self._published[path] = files

    def _share(self, root: Path, permissions: int) -> None:
        """Applies `fsGroup`."""
        if self._group is not None:
            for path in (root, *root.rglob("*")):
                if not path.is_symlink():
                    os.chown(path, -1, self._group)
                    path.chmod(path.stat().st_mode | permissions | (0o2110 if path.is_dir() else 0))
