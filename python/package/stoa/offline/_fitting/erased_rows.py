"""Finds the rows of a reproduced training set whose values were erased since. They are not nulls to learn from."""

import warnings
from collections.abc import Sequence

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ..._link import Link
from .._erasure.pending_erasures import has_role
from .._tables.row_converter import RowConverter
from .._tables.schema import TIME, GroupSpec
from .._training.log_training_set import LogTrainingSet
from .._training.roles import Role, roles_of
from .._training.training_set import TrainingSet


def erased_rows(link: Link, training: TrainingSet) -> NDArray[np.bool_]:
    """For each row, whether it is erased. Warns if that cannot be told."""
    erased, unknown = np.zeros(len(training), bool), set()
    if isinstance(training, LogTrainingSet):
        return _without_logged_values(training) if training._erased_groups else erased
    for role in roles_of(training._view):
        if (name := role.group_in(training._view)["name"]) not in training._erased_groups:
            continue
        if role.links or not has_role(link.for_project(name), name):
            unknown.add(name)
        else:
            erased[_with_erased_keys(link, training, role)] = True
    if not erased.any():
        # The erasure may have been lifted.
        unknown.update(training._erased_groups)
    warn_of_erased_rows(sorted(unknown), stacklevel=7)
    return erased


def warn_of_erased_rows(groups: Sequence[str], stacklevel: int) -> None:
    if groups:
        warnings.warn(
            f"keys were erased from {', '.join(groups)} after the training set was saved, and their rows count as "
            "nulls unless rows= leaves them out. They cannot be found on Spark, through a link, after the erasure "
            "is lifted, or without a role in the feature group's project",
            stacklevel=stacklevel,
        )


def _without_logged_values(training: LogTrainingSet) -> NDArray[np.bool_]:
    """A row of a log has at least a key or a status."""
    parts = (np.logical_and.reduce([one.is_null().to_numpy() for one in of.columns]) for of in training._features())
    return np.concatenate(list(parts))


def _with_erased_keys(link: Link, training: TrainingSet, role: Role) -> NDArray[np.int64]:
    name = role.group_in(training._view)["name"]
    group = link.for_project(name).group(name)
    spec, given = GroupSpec(group.definition()), list(dict(training._view["keys"]))
    converter, found = RowConverter(spec, None, spec, group, {}), [np.zeros(0, np.int64)]
    for part in training._labels.keys_and_times():
        keys = {own: part[f"_key_{given.index(key)}"] for own, key in zip(spec.keys, role.keys, strict=True)}
        rows = pa.table(keys | {"_event_time": part["_time"].cast(TIME), "_order": part["_row"]}).drop_null()
        found.append(np.setdiff1d(rows["_order"].to_numpy(), converter.without_erased(rows)["_order"].to_numpy()))
    return np.concatenate(found)
