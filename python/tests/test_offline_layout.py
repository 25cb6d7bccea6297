"""The folders of `stoa.offline` form layers, and what refers to its modules by name finds them."""

import ast
import pickle
import subprocess
import sys
from collections import defaultdict
from graphlib import TopologicalSorter
from importlib import import_module
from importlib.util import resolve_name
from pathlib import Path

import pytest

import stoa.offline
from stoa.offline.__main__ import COMMANDS
from stoa.offline._compat import MOVED

PACKAGE = Path(stoa.offline.__file__).parent
# Stands for the modules that are directly in the package.
TOP = "(top level)"


def imported_names(file):
    """The absolute name of everything that a file imports, also inside functions and for type checking."""
    package = ".".join(file.parent.relative_to(PACKAGE.parents[1]).parts)
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{module}.{alias.name}" for alias in node.names)


def folder_of(name):
    return name if (PACKAGE / name).is_dir() else TOP


def test_there_is_no_import_cycle_between_folders():
    imports = defaultdict(set)
    for file in PACKAGE.rglob("*.py"):
        folder = folder_of(file.relative_to(PACKAGE).parts[0])
        inside = (name.split(".")[2] for name in imported_names(file) if name.startswith("stoa.offline."))
        imports[folder] |= set(map(folder_of, inside)) - {folder}
    assert "_tables" in imports["_training"]
    # Raises a CycleError that lists the folders of the cycle.
    TopologicalSorter(imports).prepare()


@pytest.mark.parametrize("command", COMMANDS)
def test_each_command_names_a_module_that_runs_it(command):
    assert callable(import_module(COMMANDS[command], "stoa.offline").run_command)


def test_the_files_that_released_binaries_look_for_exist():
    assert (PACKAGE / "_history_read.py").exists()
    assert (PACKAGE / "_visibility.py").exists()


@pytest.mark.full
def test_pickles_that_name_former_modules_load_in_a_new_process():
    classes = [(former, current, name) for former, (current, names) in MOVED.items() for name in names]
    pickles = [f"cstoa.offline.{former}\n{name}\n.".encode() for former, _, name in classes]
    program = f"import pickle, sys; pickle.dump([pickle.loads(one) for one in {pickles}], sys.stdout.buffer)"
    loaded = pickle.loads(subprocess.check_output([sys.executable, "-c", program]))
    assert loaded == [getattr(import_module(f"stoa.offline.{current}"), name) for _, current, name in classes]
