"""What the day leaves to be checked and measured."""

from dataclasses import dataclass

from .model import Model, Span
from .rankers import Recording
from .shop import Array, Shop


@dataclass(frozen=True)
class Phase:
    name: str
    span: Span
    memory: dict[int, dict[str, int]]
    """At its end; see `Nodes.memory`."""


@dataclass(frozen=True)
class Record:
    shop: Shop
    phases: list[Phase]
    model: Model
    recordings: list[Recording]
    duplicates: int
    acknowledged_parcels: Array
    failed_write_times: Array

    @property
    def span(self) -> Span:
        """Without the warm-up."""
        return Span(self.phases[0].span.start, self.phases[-1].span.end)
