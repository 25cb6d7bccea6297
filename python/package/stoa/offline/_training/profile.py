"""Builds a feature's entry in a profile, from a sample of its values.

server/node/src/reads/statistics/measures.rs measures online values in the same way.

Each function returns one entry per level of `DETAIL`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import cache
from typing import Any

from . import sketches
from .sketches import CATEGORY_CHARS_MAX, SAMPLE_MIN, Entry

# The points and categories per feature, in the order in which they are tried until the profile fits.
DETAIL = ((100, 20), (50, 20), (20, 10), (10, 5), (4, 3))
# Enough for deciles. Nested entries are not plotted.
NESTED_POINTS_MAX = 20
TEXT_CHARS_MAX = 256
VECTOR_ITEMS_MAX = 2_048
_ID_NAME = re.compile(r"(^|_)(id|code)s?$")
_CLASSES = [re.compile(pattern) for pattern in ("[a-z]", "[A-Z]", "[0-9]", " ", "[^a-zA-Z0-9 ]")]


def of_values(name: str, kind: str, values: Sequence[Any]) -> list[Entry]:
    """For the non-null values of a feature, or items of its lists, which have the type `kind`."""
    if kind in ("Bool", "String"):
        return _texts(values) if kind == "String" else _categories(Counter(values))
    entries = sketches.numbers(list(map(float, values)), [points for points, _ in DETAIL])
    if kind == "Float32":
        return [entry | {"float32": True} for entry in entries]
    # Floats cannot tell large integers apart.
    if kind.startswith("Int") and (_ID_NAME.search(name) or max(map(abs, values), default=0) > 2**53):
        entries = nest(entries, "codes", len(values), _texts(list(map(str, values))))
        return [entry | {"id": bool(_ID_NAME.search(name))} for entry in entries]
    return entries


def with_vectors(entries: list[Entry], rows: Sequence[Sequence[float]]) -> list[Entry]:
    norms, directions = sketches.vectors(rows)
    entries = nest(entries, "norms", len(norms), _nested_numbers(norms))
    return [entry | {"directions": directions} for entry in entries] if directions else entries


def nest(entries: list[Entry], field: str, keys: int, parts: list[Entry]) -> list[Entry]:
    """Adds entries that describe `keys` values as a field."""
    pairs = zip(entries, parts, strict=True)
    return [entry | {field: {"keys": keys} | part} for entry, part in pairs] if keys else entries


def _nested_numbers(values: Sequence[float]) -> list[Entry]:
    return sketches.numbers(values, [min(points, NESTED_POINTS_MAX) for points, _ in DETAIL])


def _categories(counts: Counter[str]) -> list[Entry]:
    return [{"values": values} if (values := sketches.frequent(counts, limit)) else {} for _, limit in DETAIL]


def _texts(texts: Sequence[str]) -> list[Entry]:
    counts = Counter(text[:CATEGORY_CHARS_MAX] for text in texts)
    entries, distinct = _categories(counts), sketches.distinct(counts)

    @cache
    def vocabulary(listed: frozenset[str]) -> Entry | None:
        return sketches.vocabulary({text: count for text, count in counts.items() if text not in listed})

    for entry in entries if len(texts) >= SAMPLE_MIN else ():
        entry["distinct"] = distinct
        if found := vocabulary(frozenset(text for text, _ in entry.get("values", ()))):
            entry["vocabulary"] = found
    shapes: Counter[str] = Counter()
    for text, count in Counter(texts).items():
        shapes[str(sum(1 << bit for bit, pattern in enumerate(_CLASSES) if pattern.search(text)))] += count
    detailed = nest(entries, "shapes", len(texts), _categories(shapes))
    detailed = nest(detailed, "lengths", len(texts), _nested_numbers(list(map(len, texts))))
    # A list of all values says more than their shapes and lengths.
    values = len(set(texts))
    pairs = zip(entries, detailed, strict=True)
    return [plain if len(plain.get("values", ())) == values else full for plain, full in pairs]
