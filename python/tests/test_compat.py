"""The public names, parameters and defaults of the previous release's packages remain."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import griffe
import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = {"stoa": "python/package", "feast_stoa": "python/feast-stoa"}
# Public methods take or return these, but griffe skips them because no public module exports them.
UNEXPORTED = {
    "BackfillReport",
    "CheckResult",
    "Comparison",
    "Difference",
    "History",
    "HistoryGap",
    "HistoryReport",
    "HistoryRows",
    "RefillReport",
    "SavedTrainingSet",
    "TrainingReport",
    "TrainingSet",
    "WriteOptions",
}


def modules_of(package: griffe.Module) -> Iterator[griffe.Module]:
    for member in package.members.values():
        if isinstance(member, griffe.Module):
            yield member
            yield from modules_of(member)


def load_api(tree: Path) -> dict[str, griffe.Object | griffe.Alias]:
    loader = griffe.GriffeLoader(search_paths=[tree / path for path in PACKAGES.values()], allow_inspection=False)
    api = {name: loader.load(name, try_relative_path=False) for name in PACKAGES}
    for module in modules_of(api["stoa"]):
        for name in UNEXPORTED & module.members.keys():
            if not module[name].is_alias:
                assert name not in api, f"two classes are named {name}"
                api[name] = module[name]
    return api


def affects_callers(breakage: griffe.Breakage) -> bool:
    changed = breakage.obj
    if changed.name == "__init__" and changed.parent and changed.parent.name in UNEXPORTED:
        return False
    if breakage.kind is griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE:
        # The right side of `self.x = ...` is an implementation detail.
        return changed.labels != {"instance-attribute"}
    variadic = griffe.ParameterKind.var_positional
    if breakage.kind is griffe.BreakageKind.PARAMETER_REMOVED and breakage.old_value.kind is variadic:
        return not any(parameter.kind is variadic for parameter in getattr(changed, "parameters", ()))
    return True


def test_griffe_finds_no_break(tmp_path: Path) -> None:
    release = (ROOT / "tests/previous-release").read_text().strip()
    if subprocess.call(["git", "archive", "-o", tmp_path / "old.zip", release, *PACKAGES.values()], cwd=ROOT) != 0:
        give_up = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        give_up(f"needs commit {release} in the Git history")
    shutil.unpack_archive(tmp_path / "old.zip", tmp_path)
    old, new = load_api(tmp_path), load_api(ROOT)
    assert new.keys() >= UNEXPORTED
    found = [one for name in old for one in griffe.find_breaking_changes(old[name], new[name])]
    breaks = [one.explain() for one in found if affects_callers(one)]
    assert not breaks, "\n".join(breaks)
