"""The steps of building one training set, which each engine provides. None of them needs a cluster."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from .._queries.visibility import Visibility
from .._tables.pins import Pin
from .._tables.storage import Storage
from .join import Joined, LabelTable, TrainingReport
from .request_columns import Units


class Job(Protocol):
    """One training set in progress. It is created from labels, and has checked their keys and times."""

    table: LabelTable
    keeps_inputs: bool
    """Whether `join` also stores the view's inputs in their declared types, which `profile` needs."""

    def join(self, view: Mapping[str, Any], pins: Mapping[str, Pin], visibility: Visibility) -> Joined: ...

    def diagnose(self, pins: Mapping[str, Pin], visibility: Visibility) -> TrainingReport:
        """Completes the report of the join with the causes of nulls."""

    def count_labels(self, after_us: int, before_us: int) -> int: ...

    def profile(self, online_rows: Mapping[int, Sequence[int]], requests: Mapping[str, Units]) -> str:
        """The statistics of the joined features and of `requests`, as the cluster stores them."""

    def save_labels(self, storage: Storage, stem: str) -> list[str]:
        """Writes Parquet files whose paths start with `stem`, and returns the paths in row order."""

    def has_labels(self, storage: Storage, paths: Sequence[str]) -> bool:
        """Whether files that `save_labels` wrote hold the same labels."""

    def result(self, name: str | None, on_export: Callable[[str], None] | None) -> Any:
        """The training set, in the form that the caller receives."""

    def close(self) -> None:
        """Frees the job's resources. Call it only if `result` will not be called."""
