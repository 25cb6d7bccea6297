"""`python -m stoa.definitions FILE` runs a file and prints the YAML of the definitions that its variables hold."""

import os
import runpy
import sys
import traceback
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType
from typing import Any, get_args

from . import Definition, to_yaml

_KINDS = get_args(Definition)


def main(file: str) -> None:
    # The file's own output goes to standard error, so that it cannot mix with the YAML documents.
    out = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)
    sys.path.insert(0, str(Path(file).resolve().parent))
    before = set(sys.modules)
    found = _definitions_in(_run(file).values())
    # Imported definitions belong to another file, which may be another team's.
    modules = [module for name, module in list(sys.modules.items()) if name not in before]
    imported = _definitions_in(
        value for module in modules if type(module) is ModuleType for value in vars(module).values()
    )
    own = [definition for identity, definition in found.items() if identity not in imported]
    if not own:
        sys.exit(f"{file} defines nothing: assign a definition to a top-level variable (imported ones are ignored)")
    with out:
        out.write(to_yaml(*own))


def _run(file: str) -> dict[str, Any]:
    try:
        return runpy.run_path(file)
    except Exception as error:
        trace = error.__traceback__
        while trace and trace.tb_frame.f_code.co_filename != file:
            trace = trace.tb_next
        sys.exit("".join(traceback.format_exception(type(error), error, trace)))


def _definitions_in(variables: Iterable[Any]) -> dict[int, Definition]:
    found: dict[int, Definition] = {}
    for variable in variables:
        items = (
            variable.values() if type(variable) is dict else variable if type(variable) in (list, tuple) else [variable]
        )
        found |= {id(item): item for item in items if issubclass(type(item), _KINDS)}
    return found


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
