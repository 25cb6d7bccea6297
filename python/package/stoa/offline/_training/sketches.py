"""Summaries of a sample that keep no value of an individual. docs/internals/profiles.md specifies them."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ... import _native

PERCENTILES = (1, 5, 25, 50, 75, 95, 99)
# Rarer values could identify a person.
COUNT_MIN = 10
# These three equal the constants of protocol/src/rows/sample.rs.
CATEGORY_CHARS_MAX = 64
DIRECTION_DIMENSIONS = 16
SAMPLE_ROWS_MAX = 4_096
# Fewer values are not compared.
SAMPLE_MIN = 30
SIGN_WORDS_MAX = 32
# If fewer of the values repeat, a new sample shares too few of them to be recognized.
REPEATED_SHARE_MIN = 0.1

Entry = dict[str, Any]


def numbers(values: Sequence[float], points: Sequence[int]) -> list[Entry]:
    """One summary for each maximum number of points."""
    ordered = sorted(filter(math.isfinite, values))
    size = len(ordered)
    entry: Entry = {"non_finite": len(values) - size} if size < len(values) else {}
    if size < 2 * COUNT_MIN:
        return [entry for _ in points]

    def limits(steps: Sequence[int], of: int) -> list[float]:
        return sorted(_limit(ordered, math.ceil(step * size / of) - 1) for step in steps)

    def cumulative(count: int) -> list[list[float]]:
        found = sorted(set(limits(range(1, count + 1), count)))
        return [[v, *(round(rank(ordered, v) / size, 3) for rank in (bisect_left, bisect_right))] for v in found]

    low, *quantiles, high = limits([0, *PERCENTILES, 100], 100)
    # An exact mean would reveal one outlier among equal values. Dividing first keeps the sum from overflowing.
    mean = min(max(2 * float(np.sum(np.clip(ordered, low, high) / (2 * size))), low), high)
    margin = high / 2_000 - low / 2_000
    mean = _roundest(max(mean - margin, low), min(mean + margin, high))
    entry |= {"min": low, "max": high, "mean": mean, "quantiles": quantiles}
    return [entry | {"points": cumulative(min(count, size // COUNT_MIN))} for count in points]


def frequent(counts: Counter[str], limit: int) -> list[list[Any]]:
    """The most frequent values with their shares."""
    common, total = sorted((-count, text) for text, count in counts.items() if count >= COUNT_MIN), counts.total()
    return [[text, round(-count / total, 4)] for count, text in common[:limit]]


def distinct(counts: Counter[str]) -> list[list[float]]:
    """The expected number of distinct values in smaller samples."""
    total, multiplicities = counts.total(), sorted(Counter(counts.values()).items())
    # A live sample may fall a few rows short of its maximum.
    sizes = [min(total, SAMPLE_ROWS_MAX * 9 // 10) >> halvings for halvings in reversed(range(7))]
    return [
        [size, round(sum(values * (1 - (1 - size / total) ** count) for count, values in multiplicities), 1)]
        for size in sizes
        if size >= SAMPLE_MIN
    ]


def vocabulary(occurrences: dict[str, int]) -> Entry | None:
    """A SimHash with too few bits to tell whether any one rare value went into it."""

    def weigh(counts: NDArray[np.int64]) -> NDArray[np.int64]:
        return np.where(counts < COUNT_MIN, np.minimum(counts, 2), counts)

    counts = np.array(list(occurrences.values()), np.int64)
    weights, total = weigh(counts), int(counts.sum())
    squares = int(weights @ weights)
    words = min(SIGN_WORDS_MAX, min(len(counts), squares // 4) // 32)
    if not words or counts[counts > 1].sum() < REPEATED_SHARE_MIN * total:
        return None
    hashes, signs = np.array(_native.category_hashes(list(occurrences)), np.uint64), []
    for word in range(words):
        mixed = _mix(hashes | np.uint64(word << 32)).astype("<u4")
        votes = weights @ np.unpackbits(mixed.view(np.uint8), bitorder="little").reshape(-1, 32)
        signs.append(sum(1 << int(bit) for bit in np.flatnonzero(2 * votes > weights.sum())))
    figures = {
        "norm": math.sqrt(squares),
        "expected": counts @ weigh(counts - 1) / total,
        "collisions": counts @ (counts - 1) / (total * (total - 1)),
    }
    return {"signs": signs} | {name: float(f"{figure:.3g}") for name, figure in figures.items()}


def vectors(rows: Sequence[Sequence[float]]) -> tuple[list[float], Entry | None]:
    """The root mean square of each non-empty vector, and the moments of their directions."""
    positions = np.arange(max(map(len, rows), default=0))
    signs = np.where(_mix(positions.astype(np.uint64)) & np.uint64(1), -1.0, 1.0)
    norms, directions = [], []
    for row in rows:
        items = np.array(row, np.float64)
        norm = largest = float(np.abs(items).max())
        if 0 < largest < math.inf:
            # Dividing by the largest item keeps the squares from overflowing or vanishing.
            items /= largest
            squares, size = float(items @ items), len(items)
            norm *= math.sqrt(squares / size)
            folded = np.bincount(positions[:size] % DIRECTION_DIMENSIONS, items * signs[:size], DIRECTION_DIMENSIONS)
            directions.append(folded / math.sqrt(squares))
        norms.append(norm)
    if len(directions) < SAMPLE_MIN:
        return norms, None
    matrix = np.clip(directions, -1, 1)
    covariance = np.cov(matrix.T, bias=True)[np.tril_indices(DIRECTION_DIMENSIONS)]
    moments = {"mean": matrix.mean(axis=0).round(2).tolist(), "covariance": covariance.round(3).tolist()}
    return norms, {"count": len(matrix), **moments}


def _limit(ordered: Sequence[float], rank: int) -> float:
    """The value at a rank if it is frequent, or else a round number between it and the next value toward the median."""
    rank = min(max(rank, COUNT_MIN - 1), len(ordered) - COUNT_MIN)
    start, end = bisect_left(ordered, ordered[rank]), bisect_right(ordered, ordered[rank])
    if end - start >= COUNT_MIN:
        return ordered[rank]
    above = end if 2 * rank < len(ordered) else start
    if math.nextafter(ordered[above - 1], math.inf) < ordered[above]:
        return _roundest(ordered[above - 1], ordered[above])
    # No float lies between the two, so the limit is rounded over their neighbors as well.
    return _roundest(ordered[rank - COUNT_MIN + 1], ordered[rank + COUNT_MIN - 1])


def _roundest(low: float, high: float) -> float:
    """The number with the fewest digits strictly between two others, or `low` if there is none."""
    candidates = (float(f"{low / 2 + high / 2:.{digits}e}") for digits in range(17))
    return next((number for number in candidates if low < number < high), low)


def _mix(seeds: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """SplitMix64, as in protocol/src/rows/sample.rs."""
    state = seeds + np.uint64(0x9E3779B97F4A7C15)
    state = (state ^ state >> np.uint64(30)) * np.uint64(0xBF58476D1CE4E5B9)
    state = (state ^ state >> np.uint64(27)) * np.uint64(0x94D049BB133111EB)
    return np.asarray(state ^ state >> np.uint64(31), np.uint64)
