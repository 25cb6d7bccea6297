"""Selects what the test takes from the user's values, which may be those of a production cluster.

The others would break the steps, or reach outside the namespace: to a bucket, a broker or a load balancer.
"""

import json
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kubernetes_cluster.api import Json
from kubernetes_cluster.tools import run

# Where the pods can run, and with what.
_USED = (
    "image",
    "clusterDomain",
    "storage.className",
    "podSecurityContext",
    "nodeSelector",
    "tolerations",
    *(f"{pod}.{key}" for pod in ("controller", "toolbox", "backup") for key in ("nodeSelector", "tolerations")),
)


def read(files: Sequence[Path]) -> Json:
    """Merges the files as Helm does. Python's library cannot parse YAML, so a chart prints them."""
    if not files:
        return {}
    with tempfile.TemporaryDirectory() as directory:
        chart = Path(directory)
        (chart / "Chart.yaml").write_text("{apiVersion: v2, name: values, version: 1.0.0}")
        (chart / "templates").mkdir()
        (chart / "templates/values.yaml").write_text("values: {{ toJson .Values }}")
        output = run("helm", "template", chart, *(f"--values={path}" for path in files))
    return dict(json.loads(output.partition("\nvalues: ")[2]))


def select(values: Json, prefix: str = "") -> tuple[Json, list[str]]:
    """Returns the values that the test uses, and the paths of the others."""
    used, ignored = {}, []
    for key, value in values.items():
        path = prefix + key
        if path in _USED:
            used[key] = value
        elif isinstance(value, dict) and any(each.startswith(f"{path}.") for each in _USED):
            inner, rest = select(value, f"{path}.")
            used[key] = inner
            ignored += rest
        else:
            ignored.append(path)
    return used, ignored
