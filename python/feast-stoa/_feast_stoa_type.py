"""Registers `type: stoa` with Feast.

Feast has no plugin registry, so the name is added to its table of online stores when that module is imported. Python
runs this file at every start (feast_stoa.pth), so it imports as little as possible.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType


class _Loader(SourceFileLoader):
    def exec_module(self, module: "ModuleType") -> None:
        super().exec_module(module)
        getattr(module, "ONLINE_STORE_CLASS_FOR_TYPE", {}).setdefault("stoa", "feast_stoa.StoaOnlineStore")


class _Finder:
    def find_spec(self, name: str, path: "Sequence[str] | None", target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == "feast.repo_config" else None
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _Loader(name, spec.loader.path)
        return spec


sys.meta_path.insert(0, _Finder())
