"""The definitions in a cluster at the start of `feast apply` or `feast teardown`."""

import functools
import tempfile
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

import stoa

# All scalars stay strings: PyYAML implements an older YAML than Stoa and would guess other types.
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)


class Snapshot:
    """The files of `stoa export`, parsed on demand."""

    def __init__(self, client: stoa.Client) -> None:
        with tempfile.TemporaryDirectory(prefix="stoa-") as directory:
            client._run(["export", "--", directory], {})
            paths = Path(directory).rglob("*.yaml")
            self._files = {path.relative_to(directory).as_posix(): path.read_text(encoding="utf-8") for path in paths}

    def has_project(self, name: str) -> bool:
        return f"{name}/project.yaml" in self._files

    def keys(self, entity: str) -> dict[str, str] | None:
        text = self._files.get(f"entities/{entity}.yaml")
        return {key["name"]: key["type"] for key in _parse(text)["keys"]} if text else None

    def groups(self, project: str) -> dict[str, stoa.FeatureGroup]:
        """The feature groups of a project by their full names."""
        groups = [_group(_parse(text)) for path, text in self._files.items() if path.startswith(f"{project}/groups/")]
        return {group.full_name: group for group in groups}

    def readers(self, group: str) -> list[tuple[str, str]]:
        """Each view and grant of a feature group, with each feature or alias that it reads.

        A grant stands for the views of the other project, which the caller may not be allowed to see.
        """
        text = self._files.get(f"{group.replace('/', '/grants/')}.yaml", "")
        grants = yaml.load_all(text, _LOADER)
        granted = [(f"the grant to {grant['to']}", feature) for grant in grants for feature in grant["features"]]
        return self._readers.get(group, []) + granted

    def users(self, group: str) -> list[str]:
        """The views, grants and Kafka sources that prevent dropping a feature group."""
        return sorted({*(reader for reader, _ in self.readers(group)), *self._writers.get(group, [])})

    @functools.cached_property
    def _writers(self) -> dict[str, list[str]]:
        writers: dict[str, list[str]] = {}
        for source in (_parse(text) for path, text in self._files.items() if "/sources/" in path):
            writers.setdefault(source["group"], []).append(f"the source {source['project']}/{source['name']}")
        return writers

    @functools.cached_property
    def _readers(self) -> dict[str, list[tuple[str, str]]]:
        readers: dict[str, list[tuple[str, str]]] = {}
        for view in (_parse(text) for path, text in self._files.items() if "/views/" in path):
            name = f"{view['project']}/{view['name']}@{view['version']}"
            for feature in view["features"]:
                readers.setdefault(feature["group"], []).append((name, feature["feature"]))
        return readers


def _parse(text: str) -> Any:
    return yaml.load(text, _LOADER)


def _group(document: dict[str, Any]) -> stoa.FeatureGroup:
    for part in (document, *document["features"], *document.get("checks", ())):
        part.update({share: float(part[share]) for share in ("freshness_share", "mostly") if share in part})
    features = [
        stoa.Feature(**feature | {flag: feature[flag] == "true" for flag in ("dropped", "personal") if flag in feature})
        for feature in document["features"]
    ]
    del document["kind"]
    document.update(version=int(document["version"]), features=features)
    if document.get("history") == "true":
        document["history"] = True
    return stoa.FeatureGroup(**document)
