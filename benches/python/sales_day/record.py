"""The data that is recorded during the day, for the checks and the figures."""

from dataclasses import dataclass

import numpy as np

from .model import REPLICA_LAG_MAX, Model, Span
from .rankers import Recording
from .shop import BAD_LOAD, FEATURES, Array, Shop, profile


@dataclass(frozen=True)
class Phase:
    name: str
    span: Span
    memory: dict[int, dict[str, int]]
    """The memory at the end of the phase; see `Nodes.memory`."""


@dataclass(frozen=True)
class Record:
    shop: Shop
    phases: list[Phase]
    model: Model
    recordings: list[Recording]
    duplicates: int
    acknowledged_parcels: Array
    failed_parcels: Array
    failed_write_times: Array

    @property
    def span(self) -> Span:
        """The time span of the day, without the warm-up."""
        return Span(self.phases[0].span.start, self.phases[-1].span.end)


def switch_of(bad_load: Span, recordings: list[Recording]) -> Span:
    """Narrows the load's command to the first read of a bad row. From then on, all of its rows must be served."""
    first = bad_load.end
    for recording in recordings:
        records = recording.records
        bad = profile(np.resize(recording.requests[:, 0], len(records)), BAD_LOAD)["budget"]
        first = int(records["done"][records["values"][:, 0, FEATURES.index("budget")] == bad].min(initial=first))
    return Span(max(bad_load.start, first - REPLICA_LAG_MAX), first)
