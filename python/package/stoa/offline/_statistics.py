"""Statistics of a training set, computed with aggregate SQL on DuckDB or Spark.

`describe` covers every row. `profile` takes one row per entity key, because it is compared with the online store, which
has one row per key however many labels the key has. docs/internals/profiles.md specifies the profile's format.
"""

from __future__ import annotations

import json
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ._on_demand import outputs_of

if TYPE_CHECKING:
    import pandas as pd

PROFILE_VERSION = 1
PROFILE_BYTES_MAX = 256 << 10
PERCENTILES = (1, 5, 25, 50, 75, 95, 99)
# A profile of about this many keys has far less sampling error than the live sample that it is compared with.
PROFILE_KEYS = 20_000
# Rarer values could identify a person.
COUNT_MIN = 10
# Must equal CATEGORY_CHARS_MAX in protocol/src/sample.rs.
CATEGORY_CHARS_MAX = 64
CATEGORIES_MAX = 20
# Evenly spaced quantiles that are fetched for a profile. They give the cumulative distribution to within 0.1%.
GRID = 1_000
# The points and categories per feature, in the order in which they are tried until the profile fits.
DETAIL = ((100, CATEGORIES_MAX), (50, CATEGORIES_MAX), (20, 10), (10, 5), (4, 3))
FEATURES_PER_QUERY = 64
# DuckDB keeps every value in memory to compute quantiles.
VALUES_PER_QUERY = 20_000_000


def describe(data: Any, view: Mapping[str, Any]) -> pd.DataFrame:
    """Returns one row of statistics per feature of `data`, a DuckDB relation or a Spark DataFrame."""
    import pandas as pd

    engine, features = _engine(data), _features(view)
    features += [_Feature(name, kind, 0, ()) for name, kind in outputs_of(view).items()]
    ((rows,),) = engine.query(["1 AS one"], "SELECT count(*) FROM {data}")
    size = max(1, min(FEATURES_PER_QUERY, VALUES_PER_QUERY // max(rows, 1)))
    fractions = [percentile / 100 for percentile in PERCENTILES]
    summaries = [s for batch in _batches(features, size) for s in _summarize(engine, batch, "{data}", fractions)]

    def record(summary: _Summary) -> list[Any]:
        unit = {"date": "D", "timestamp": "us"}.get(summary.feature.kind)
        quantiles: Sequence[float | None] = summary.quantiles or [None for _ in PERCENTILES]
        numbers = [summary.min, summary.max, summary.mean, *quantiles]
        shown = [math.nan if n is None else _time(n, unit) if unit else n for n in numbers]
        values = {value: count for value, count, _ in summary.categories}
        frequent = values if summary.feature.kind == "category" else None
        return [summary.feature.type, summary.rows, summary.nulls, summary.non_finite, *shown, frequent]

    columns = ["type", "rows", "nulls", "non_finite", "min", "max", "mean", *(f"p{p}" for p in PERCENTILES), "values"]
    index = pd.Index([feature.name for feature in features], name="feature")
    return pd.DataFrame([record(summary) for summary in summaries], index=index, columns=columns)


def profile(data: Any, view: Mapping[str, Any]) -> str:
    """Returns the JSON profile of `data`, a DuckDB relation or a Spark DataFrame with the view's keys and features."""
    engine, features = _engine(data), _features(view)
    sources: dict[tuple[int, tuple[str, ...]], list[_Feature]] = {}
    for feature in features:
        sources.setdefault((feature.group, feature.keys), []).append(feature)
    entities = list({keys for _, keys in sources})
    hashes = [f"{engine.hash(keys)} AS k{n}" for n, keys in enumerate(entities)]
    counts = ", ".join(f"approx_count_distinct(k{n})" for n in range(len(entities)))
    distinct = dict(zip(entities, engine.query(hashes, f"SELECT {counts} FROM {{data}}")[0], strict=True))

    fractions = [step / GRID for step in range(1, GRID + 1)]
    entries: dict[str, list[dict[str, Any]]] = {}
    for (_, keys), members in sources.items():
        one_in = max(1, distinct[keys] // PROFILE_KEYS)
        rows = f"""(
            SELECT * FROM (
                SELECT *, row_number() OVER (PARTITION BY key_hash ORDER BY draw) AS choice
                FROM (SELECT *, {engine.random} AS draw FROM {{data}} WHERE key_hash % {one_in} = 0) AS drawn
            ) AS ranked WHERE choice = 1
        ) AS chosen"""
        for batch in _batches(members, FEATURES_PER_QUERY):
            for summary in _summarize(engine, batch, rows, fractions, [f"{engine.hash(keys)} AS key_hash"]):
                entries[summary.feature.name] = [_entry(summary, *detail) for detail in DETAIL]
    return _encode([entries[feature.name] for feature in features])


@dataclass(frozen=True)
class _Feature:
    name: str
    type: str
    group: int
    keys: tuple[str, ...]

    @property
    def kind(self) -> str:
        if self.type in ("Bool", "String"):
            return "category"
        if self.type in ("Date", "Timestamp"):
            return self.type.lower()
        return "number" if self.type.startswith(("Int", "Float", "Decimal")) else "length"


@dataclass
class _Summary:
    feature: _Feature
    rows: int
    # Rows in which all features of the query are null. Their key may have had no row at all.
    missing: int
    nulls: int
    non_finite: int = 0
    min: float | None = None
    max: float | None = None
    mean: float | None = None
    quantiles: Sequence[float] | None = None
    # Each value with its count and its share of the non-null values, most frequent first.
    categories: list[tuple[str, int, float]] = field(default_factory=list)


class _DuckDB:
    random = "random()"
    measures: Mapping[str, str] = {
        "Date": "{} - DATE '1970-01-01'",
        "Timestamp": "epoch_us({})",
        "Json": "strlen({})",
        "Binary": "octet_length({})",
        "Array": "len({})",
    }

    def __init__(self, data: Any) -> None:
        self.data = data

    def query(self, columns: Sequence[str], sql: str) -> list[Any]:
        relation = self.data.project(", ".join(columns))
        return list(relation.query("stoa_statistics", sql.format(data="stoa_statistics")).fetchall())

    def quote(self, name: str) -> str:
        return '"' + name.replace('"', '""') + '"'

    def hash(self, keys: Sequence[str]) -> str:
        # Combining the hashes of several integer columns directly gives collisions.
        return "hash(" + " || '/' || ".join(f"CAST(hash({self.quote(key)}) AS VARCHAR)" for key in keys) + ")"

    def quantiles(self, value: str, fractions: Sequence[float]) -> str:
        if len(fractions) < GRID:
            return f"quantile_disc({value}, {list(fractions)})"
        # quantile_disc takes one pass per quantile.
        ranks = f"list_transform(range(1, {GRID + 1}), lambda i: (i * count({value}) + {GRID - 1}) // {GRID})"
        return f"list_select(list_sort(list({value})), {ranks})"

    def unpivot(self, columns: Sequence[str]) -> str:
        return f"unnest(range({len(columns)})) AS feature, unnest([{', '.join(columns)}]) AS category"


class _Spark:
    random = "rand(1)"
    measures: Mapping[str, str] = {
        "Date": "unix_date({})",
        "Timestamp": "unix_micros({})",
        "Json": "octet_length({})",
        "Binary": "octet_length({})",
        "Array": "array_size({})",
    }

    def __init__(self, data: Any) -> None:
        self.data = data

    def query(self, columns: Sequence[str], sql: str) -> list[Any]:
        return list(self.data.sparkSession.sql(sql, data=self.data.selectExpr(*columns)).collect())

    def quote(self, name: str) -> str:
        return "`" + name.replace("`", "``") + "`"

    def hash(self, keys: Sequence[str]) -> str:
        return f"xxhash64({', '.join(map(self.quote, keys))})"

    def quantiles(self, value: str, fractions: Sequence[float]) -> str:
        return f"percentile_approx({value}, array({', '.join(f'{fraction}D' for fraction in fractions)}), 10000)"

    def unpivot(self, columns: Sequence[str]) -> str:
        return f"posexplode(array({', '.join(columns)})) AS (feature, category)"


def _engine(data: Any) -> _DuckDB | _Spark:
    return _Spark(data) if type(data).__module__.startswith("pyspark") else _DuckDB(data)


def _features(view: Mapping[str, Any]) -> list[_Feature]:
    groups = {group["id"]: group["features"] for group in view["groups"]}
    return [
        _Feature(c["name"], groups[c["group"]][c["feature"]]["type"], c["group"], tuple(c["keys"]))
        for c in view["columns"]
    ]


def _batches(features: Sequence[_Feature], size: int) -> Iterator[Sequence[_Feature]]:
    return (features[start : start + size] for start in range(0, len(features), size))


def _measure(engine: _DuckDB | _Spark, feature: _Feature) -> str:
    """The SQL for what is summarized of a feature: a string for categories, otherwise a double."""
    column = engine.quote(feature.name)
    if feature.kind == "category":
        return f"substr(CAST({column} AS STRING), 1, {CATEGORY_CHARS_MAX})"
    template = engine.measures.get("Array" if "Array" in feature.type else feature.type, "{}")
    return f"CAST({template.format(column)} AS DOUBLE)"


def _summarize(
    engine: _DuckDB | _Spark,
    features: Sequence[_Feature],
    rows: str,
    fractions: Sequence[float],
    helpers: Sequence[str] = (),
) -> list[_Summary]:
    """Aggregates over `rows`, a table expression that reads `{data}` and may use the `helpers` columns."""
    columns = [*(f"{_measure(engine, feature)} AS v{n}" for n, feature in enumerate(features)), *helpers]
    present = ", ".join(f"CAST(v{n} IS NOT NULL AS INT)" for n in range(len(features)))
    aggregates = ["count(*)", f"count(CASE WHEN greatest(0, {present}) = 0 THEN 1 END)"]
    for n, feature in enumerate(features):
        aggregates.append(f"count(v{n})")
        if feature.kind != "category":
            # Both engines order NaN above infinity. Scaling by a power of two keeps the sum from overflowing.
            finite = f"CASE WHEN abs(v{n}) < CAST('Infinity' AS DOUBLE) THEN v{n} END"
            mean = f"avg({finite} / {2**40}) * {2**40}"
            aggregates += [f"count({finite})", f"min({finite})", f"max({finite})", mean]
            aggregates.append(engine.quantiles(finite, fractions))
    results = iter(engine.query(columns, f"SELECT {', '.join(aggregates)} FROM {rows}")[0])
    total, missing = next(results), next(results)
    summaries = []
    for feature in features:
        summary = _Summary(feature, total, missing, nulls=total - next(results))
        if feature.kind != "category":
            finite_count, *numbers = (next(results) for _ in range(5))
            summary.non_finite = total - summary.nulls - finite_count
            if finite_count:
                low, high, average, summary.quantiles = numbers
                summary.min, summary.max, summary.mean = low, high, min(max(average, low), high)
        summaries.append(summary)

    categorical = [n for n, feature in enumerate(features) if feature.kind == "category"]
    if categorical:
        sql = f"""
            SELECT feature, category, occurrences, total FROM (
                SELECT *, sum(occurrences) OVER (PARTITION BY feature) AS total,
                    row_number() OVER (PARTITION BY feature ORDER BY occurrences DESC, category) AS place
                FROM (
                    SELECT feature, category, count(*) AS occurrences
                    FROM (SELECT {engine.unpivot([f"v{n}" for n in categorical])} FROM {rows}) AS unpivoted
                    WHERE category IS NOT NULL GROUP BY feature, category
                ) AS counted
            ) AS placed WHERE place <= {CATEGORIES_MAX} AND occurrences >= {COUNT_MIN} ORDER BY feature, place"""
        for index, category, count, values in engine.query(columns, sql):
            summaries[categorical[index]].categories.append((category, count, count / values))
    return summaries


def _entry(summary: _Summary, points_max: int, categories_max: int) -> dict[str, Any]:
    """A feature's entry in the profile."""
    entry: dict[str, Any] = {"name": summary.feature.name, "keys": summary.rows}
    counts = {"nulls": summary.nulls, "missing": summary.missing, "non_finite": summary.non_finite}
    entry |= {name: count for name, count in counts.items() if count}
    if summary.categories:
        entry["values"] = [[value, round(share, 4)] for value, _, share in summary.categories[:categories_max]]
    if grid := summary.quantiles:
        entry |= {"min": summary.min, "max": summary.max, "mean": summary.mean}
        entry["quantiles"] = [grid[percentile * GRID // 100 - 1] for percentile in PERCENTILES]
        count = max(1, min(points_max, (summary.rows - summary.nulls - summary.non_finite) // COUNT_MIN))
        values = sorted({grid[step * GRID // count - 1] for step in range(1, count + 1)})
        entry["points"] = [[v, bisect_left(grid, v) / GRID, bisect_right(grid, v) / GRID] for v in values]
    return entry


def _encode(features: Sequence[Sequence[Mapping[str, Any]]]) -> str:
    """Uses the most detailed entries that fit. If none do, the last features are left out."""
    head, tail = f'{{"version":{PROFILE_VERSION},"features":[', "]}"
    for level in range(len(DETAIL)):
        kept: list[str] = []
        size = len(head) + len(tail)
        for entries in features:
            text = json.dumps(entries[level], separators=(",", ":"), ensure_ascii=False)
            size += len(text.encode()) + 1
            if size > PROFILE_BYTES_MAX:
                break
            kept.append(text)
        if len(kept) == len(features):
            break
    return head + ",".join(kept) + tail


def _time(number: float, unit: str) -> Any:
    import numpy as np
    import pandas as pd

    if unit == "D":
        return pd.Timestamp(np.datetime64(round(number), "D"))
    return pd.Timestamp(np.datetime64(round(number), "us"), tz="UTC")
