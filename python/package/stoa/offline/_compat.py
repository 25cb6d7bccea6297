"""Keeps pickles from earlier releases readable. A pickle names the module that defined each class at that time."""

import sys
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any

# For each former module: the current module, and its classes that callers can receive as results or exceptions.
MOVED = {
    "_backfill": ("_writes.backfill", ["BackfillReport"]),
    "_compare": ("_training.compare", ["Comparison", "Difference"]),
    "_history_rows": ("_training.history_rows", ["HistoryReport"]),
    "_join": ("_training.join", ["TrainingReport"]),
    "_named": ("_training.named", ["SavedTrainingSet"]),
    "_refill": ("_repair.refill", ["RefillReport"]),
    "_reinserts": ("_writes.reinserts", ["HiddenReinsert"]),
    "_state": ("_tables.state", ["HistoryGap"]),
    "_table": ("_tables.table", ["CommitConflict"]),
}


def register_former_modules() -> None:
    """Registers a stand-in for each former module. It imports nothing until one of its classes is requested."""
    for former, (current, classes) in MOVED.items():
        module = ModuleType(f"{__package__}.{former}")
        vars(module)["__getattr__"] = partial(_moved_class, current, classes)
        sys.modules[module.__name__] = module


def _moved_class(module: str, classes: list[str], name: str) -> Any:
    if name not in classes:
        raise AttributeError(name)
    return getattr(import_module(f".{module}", __package__), name)
