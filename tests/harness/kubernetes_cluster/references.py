"""Resolves what a pod spec refers to: ConfigMaps, Secrets, its own fields and environment variables."""

import base64
import math
import re

from .api import PORT, Json
from .control_plane import ControlPlane
from .network import GATEWAY
from .provisioner import quantity


class MissingError(Exception):
    """The pod must wait for an object or a key."""


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces `$$` and `$(NAME)`. A reference to an unknown variable stays as it is."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: "$" if found[0] == "$$" else env.get(found[1], found[0]), text)


def secret_data(secret: Json) -> dict[str, bytes]:
    return {key: base64.b64decode(value) for key, value in secret.get("data", {}).items()}


class References:
    def __init__(self, plane: ControlPlane, pod: Json, ip: str) -> None:
        self._plane, self._pod, self._ip = plane, pod, ip

    def environment(self, container: Json) -> dict[str, str]:
        env = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in container.get("envFrom", []):
            kind = "secret" if "secretRef" in source else "configMap"
            for key, content in self.data(kind, source[f"{kind}Ref"]).items():
                env[source.get("prefix", "") + key] = content.decode()
        for variable in container.get("env", []):
            if "valueFrom" not in variable:
                env[variable["name"]] = expand(variable.get("value", ""), env)
            elif (value := self.value(variable["valueFrom"], container)) is not None:
                env[variable["name"]] = value
        return env

    def data(self, kind: str, reference: Json, keys: list[str] | None = None) -> dict[str, bytes]:
        """The content of a `secret` or `configMap`. Unless it is optional, it must exist and have `keys`."""
        name = reference.get("name") or reference["secretName"]
        item = self._plane.watch(f"{kind.lower()}s").get(self._pod["metadata"]["namespace"], name) or {}
        absent = [key for key in keys or [] if key not in item.get("data", {})]
        if (absent or not item) and not reference.get("optional"):
            raise MissingError(f'{kind} "{name}" lacks {absent}' if item else f'{kind} "{name}" not found')
        if kind == "secret":
            return secret_data(item)
        return {key: value.encode() for key, value in item.get("data", {}).items()}

    def value(self, source: Json, container: Json) -> str | None:
        if reference := source.get("fieldRef"):
            return self._field(reference["fieldPath"])
        if reference := source.get("resourceFieldRef"):
            bound, resource = reference["resource"].split(".")
            divisor = quantity(reference["divisor"]) or 1
            return str(math.ceil(quantity(container["resources"][bound][resource]) / divisor))
        kind = "secret" if "secretKeyRef" in source else "configMap"
        key = source[f"{kind}KeyRef"]["key"]
        data = self.data(kind, source[f"{kind}KeyRef"], [key])
        return data[key].decode() if key in data else None

    def _field(self, path: str) -> str:
        if path == "status.podIP":
            return self._ip
        if found := re.fullmatch(r"metadata\.(\w+)\['(.+)'\]", path):
            return str(self._pod["metadata"].get(found[1], {}).get(found[2], ""))
        section, key = path.split(".")
        return str(self._pod[section][key])
