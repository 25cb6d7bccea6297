"""Latency, freshness and memory, and their targets."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from .model import Span
from .rankers import Recording
from .record import Phase, Record
from .shop import DEALS, FEATURES, Array

READ_P99_MS_MAX, FRESHNESS_P99_MS_MAX = 10, 1_000
MIB = 1 << 20
# Besides its rows and its log, a node may use a fixed amount, and the free slots at which compaction starts.
MEMORY_FIXED, MEMORY_SHARE_OF_ROWS = 128 * MIB, 0.25


class Samples(NamedTuple):
    at: Array
    ms: Array

    def within(self, span: Span) -> Array:
        return np.asarray(self.ms[(self.at >= span.start) & (self.at < span.end)])

    def percentile(self, span: Span, percent: int) -> float:
        """NaN without samples, which meets no target."""
        ms = self.within(span)
        return float(np.percentile(ms, percent, method="inverted_cdf")) if len(ms) else np.nan


@dataclass(frozen=True)
class PhaseFigures:
    name: str
    seconds: float
    reads_per_second: float
    read_p50_ms: dict[str, float]
    read_p99_ms: dict[str, float]
    freshness_p99_ms: float
    memory_mib: float
    """The memory of the node that is closest to its allowance, or furthest beyond it."""
    memory_allowed_mib: float
    memory_by_node: dict[int, dict[str, int]]

    def missed(self) -> list[str]:
        met = {f"{name} p99": p99 < READ_P99_MS_MAX for name, p99 in self.read_p99_ms.items()}
        met["freshness"] = self.freshness_p99_ms < FRESHNESS_P99_MS_MAX
        met["memory"] = self.memory_mib <= self.memory_allowed_mib
        return [name for name in met if not met[name]]


class Figures:
    def __init__(self, record: Record) -> None:
        self.latency = {recording.name: latency(recording) for recording in record.recordings}
        each = [freshness(recording, record.model.orders) for recording in record.recordings]
        self.freshness = Samples(*map(np.concatenate, zip(*each, strict=True)))
        self.phases = [self._of(phase) for phase in record.phases]

    def _of(self, phase: Phase) -> PhaseFigures:
        span, seconds = phase.span, (phase.span.end - phase.span.start) / 1e6
        worst = max(phase.memory.values(), key=lambda node: node["own"] - _allowed(node))
        return PhaseFigures(
            name=phase.name,
            seconds=seconds,
            reads_per_second=sum(len(samples.within(span)) for samples in self.latency.values()) / seconds,
            read_p50_ms={name: samples.percentile(span, 50) for name, samples in self.latency.items()},
            read_p99_ms={name: samples.percentile(span, 99) for name, samples in self.latency.items()},
            freshness_p99_ms=self.freshness.percentile(span, 99),
            memory_mib=worst["own"] / MIB,
            memory_allowed_mib=_allowed(worst) / MIB,
            memory_by_node=phase.memory,
        )


def latency(recording: Recording) -> Samples:
    due = np.array(recording.records["due"])
    return Samples(due, (recording.records["done"] - due) / 1_000)


def freshness(recording: Recording, orders: Array) -> Samples:
    """For each order of a deal, the time until a response first counted it; infinite if none did."""
    by_time = np.argsort(recording.records["done"])
    done = np.append(recording.records["done"][by_time], np.inf)
    counts = np.nan_to_num(recording.records["values"][:, :DEALS, FEATURES.index("sales_1d")][by_time])
    placed, seen = [], []
    for deal, highest in enumerate(np.maximum.accumulate(counts).T):
        placed.append(orders["at"][orders["product_id"] == deal])
        seen.append(done[np.searchsorted(highest, 1 + np.arange(len(placed[-1])))])
    at = np.concatenate(placed)
    return Samples(at, (np.concatenate(seen) - at) / 1_000)


def _allowed(node: dict[str, int]) -> float:
    return node["rows"] * (1 + MEMORY_SHARE_OF_ROWS) + node["log"] + MEMORY_FIXED
