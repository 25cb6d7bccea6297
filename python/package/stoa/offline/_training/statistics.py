"""Statistics of a training set, computed on DuckDB or Spark.

`describe` covers every row. `profile` takes one row per entity key, because it is compared with the online store, which
has one row per key however many labels the key has. docs/internals/profiles.md specifies the profile's format.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from . import profile as profile_module
from .on_demand import inputs_of, outputs_of
from .profile import DETAIL, TEXT_CHARS_MAX, VECTOR_ITEMS_MAX
from .request_columns import Units
from .roles import hidden_of
from .sketches import CATEGORY_CHARS_MAX, COUNT_MIN, PERCENTILES, Entry

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa

PROFILE_VERSION = 1
PROFILE_REVISION = 2
PROFILE_BYTES_MAX = 256 << 10
# A profile of about this many keys has far less sampling error than the live sample that it is compared with.
PROFILE_KEYS = 20_000
PROFILE_VECTORS = 2_000
CATEGORIES_MAX = 20
FEATURES_PER_QUERY = 64
# Spark's driver then receives about 80 million characters at most.
TEXTS_PER_QUERY = 8
# DuckDB keeps every value in memory to compute quantiles.
VALUES_PER_QUERY = 20_000_000


def describe(data: Any, view: Mapping[str, Any]) -> pd.DataFrame:
    """Returns one row of statistics per feature of `data`, a DuckDB relation or a Spark DataFrame."""
    import pandas as pd

    engine, hidden = _engine(data), hidden_of(view)
    features = [feature for feature in _features(view) if feature.name not in hidden]
    features += [_Feature(name, kind, 0, ()) for name, kind in outputs_of(view).items()]
    ((rows,),) = engine.query(["1 AS one"], "SELECT count(*) FROM {data}")
    size = max(1, min(FEATURES_PER_QUERY, VALUES_PER_QUERY // max(rows, 1)))
    fractions = [percentile / 100 for percentile in PERCENTILES]
    summaries = [s for batch in _batches(features, size) for s in _summarize(engine, batch, fractions)]

    def record(summary: _Summary) -> list[Any]:
        unit = {"date": "D", "timestamp": "us"}.get(summary.feature.kind)
        quantiles: Sequence[float | None] = summary.quantiles or [None for _ in PERCENTILES]
        numbers = [summary.min, summary.max, summary.mean, *quantiles]
        shown = [math.nan if n is None else _time(n, unit) if unit else n for n in numbers]
        values = dict(summary.categories)
        frequent = values if summary.feature.kind == "category" else None
        return [summary.feature.type, summary.rows, summary.nulls, summary.non_finite, *shown, frequent]

    columns = ["type", "rows", "nulls", "non_finite", "min", "max", "mean", *(f"p{p}" for p in PERCENTILES), "values"]
    index = pd.Index([feature.name for feature in features], name="feature")
    return pd.DataFrame([record(summary) for summary in summaries], index=index, columns=columns)


def profile(
    data: Any,
    view: Mapping[str, Any],
    online_rows: Mapping[int, Sequence[int]] | None = None,
    requests: Mapping[str, Units] | None = None,
) -> str:
    """Returns the JSON profile of `data`, a DuckDB relation or a Spark DataFrame with the view's keys and features.

    `online_rows` has the row counts of feature groups by ID. `requests` has the inputs and on-demand features to add.
    """
    engine, features = _engine(data), _features(view)
    sources: dict[tuple[int, tuple[str, ...]], list[_Feature]] = {}
    for feature in features:
        sources.setdefault((feature.group, feature.keys), []).append(feature)
    entities = list({keys for _, keys in sources})
    hashes = [f"{_key_hash(engine, keys)} AS k{n}" for n, keys in enumerate(entities)]
    counts = ", ".join(f"approx_count_distinct(k{n})" for n in range(len(entities)))
    found = engine.query(hashes, f"SELECT {counts} FROM {{data}}")[0] if entities else ()
    distinct = dict(zip(entities, found, strict=True))

    entries: dict[str, list[Entry]] = {}
    for (group, keys), members in sources.items():
        online = {"online_rows": online_rows[group]} if online_rows and group in online_rows else {}
        for batch in _batches(members, FEATURES_PER_QUERY):
            # A key whose features are all null may have had no row at all.
            is_missing = " AND ".join(f"{engine.quote(feature.name)} IS NULL" for feature in batch)
            sample = partial(_sample, engine, keys, max(1, distinct[keys] // PROFILE_KEYS))
            for part in _limit_texts(batch):
                for levels in _entries(engine, part, is_missing, sample):
                    entries[levels[0]["name"]] = [entry | online for entry in levels]
    stored = _fit([entries[feature.name] for feature in features], PROFILE_BYTES_MAX - len(_encode([])))
    # Inputs and on-demand features get the remaining space, so they cost the stored features no detail.
    room = PROFILE_BYTES_MAX - len(_encode(stored).encode())
    return _encode([*stored, *_fit(list(_request_entries(engine, view, requests or {})), room)])


def draw(data: Any, units: Units, names: Sequence[str], limit: int) -> pa.Table:
    """Up to `limit` random rows of a DuckDB relation, sampled as for a profile."""
    engine = _DuckDB(data)
    return (
        engine.relation(*_rows_query(engine, units, list(map(engine.quote, names)), limit)).to_arrow_reader().read_all()
    )


@dataclass(frozen=True)
class _Feature:
    name: str
    type: str
    group: int
    keys: tuple[str, ...]

    @property
    def item_type(self) -> str | None:
        """The type of a list's items."""
        return self.type.removeprefix("Array<")[:-1] if self.type.startswith("Array<") else None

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
    nulls: int
    non_finite: int = 0
    min: float | None = None
    max: float | None = None
    mean: float | None = None
    quantiles: Sequence[float] | None = None
    # Each value with its count, most frequent first.
    categories: list[tuple[str, int]] = field(default_factory=list)


class _DuckDB:
    item, slice = "list_extract", "list_slice"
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
        return list(self.relation(columns, sql).fetchall())

    def relation(self, columns: Sequence[str], sql: str) -> Any:
        return self.data.project(", ".join(columns)).query("stoa_statistics", sql.format(data="stoa_statistics"))

    def quote(self, name: str) -> str:
        return '"' + name.replace('"', '""') + '"'

    def random(self, number: int) -> str:
        return "random()"

    def hash(self, keys: Sequence[str]) -> str:
        # Combining the hashes of several integer columns directly gives collisions.
        return "hash(" + " || '/' || ".join(f"CAST(hash({self.quote(key)}) AS VARCHAR)" for key in keys) + ")"

    def quantiles(self, value: str, fractions: Sequence[float]) -> str:
        return f"quantile_disc({value}, {list(fractions)})"

    def unpivot(self, columns: Sequence[str]) -> str:
        return f"unnest(range({len(columns)})) AS feature, unnest([{', '.join(columns)}]) AS category"


class _Spark:
    item, slice = "try_element_at", "slice"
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

    def random(self, number: int) -> str:
        """Calls with different numbers are independent. Spark adds the partition's index to the seed."""
        return f"rand({1 + (number << 20)})"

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


def _limit_texts(features: Sequence[_Feature]) -> list[Sequence[_Feature]]:
    """Splits features into parts with at most `TEXTS_PER_QUERY` strings or lists of strings."""
    excess = [feature for feature in features if "String" in (feature.type, feature.item_type)][TEXTS_PER_QUERY:]
    return [[feature for feature in features if feature not in excess], *_batches(excess, TEXTS_PER_QUERY)]


def _measure(engine: _DuckDB | _Spark, column: str, kind: str, characters: int = CATEGORY_CHARS_MAX) -> str:
    """The SQL for what is summarized of a value of a type: a string for categories, otherwise a double."""
    if kind in ("Bool", "String"):
        return f"substr(CAST({column} AS STRING), 1, {characters})"
    if kind.startswith("Decimal"):
        # Unlike DuckDB's direct cast, parsing rounds correctly, as nodes do.
        column = f"CAST({column} AS STRING)"
    template = engine.measures.get("Array" if "Array" in kind else kind, "{}")
    return f"CAST({template.format(column)} AS DOUBLE)"


def _summarize(engine: _DuckDB | _Spark, features: Sequence[_Feature], fractions: Sequence[float]) -> list[_Summary]:
    columns = [f"{_measure(engine, engine.quote(one.name), one.type)} AS v{n}" for n, one in enumerate(features)]
    aggregates = ["count(*)"]
    for n, feature in enumerate(features):
        aggregates.append(f"count(v{n})")
        if feature.kind != "category":
            # Both engines order NaN above infinity. Large values are scaled down, so that their sum does not overflow.
            finite = f"CASE WHEN abs(v{n}) < CAST('Infinity' AS DOUBLE) THEN v{n} END"
            large, small = (f"{finite} * CAST(abs(v{n}) {test} 1 AS INT)" for test in (">", "<="))
            mean = f"avg({large} / {2**40}) * {2**40} + avg({small})"
            aggregates += [f"count({finite})", f"min({finite})", f"max({finite})", mean]
            aggregates.append(engine.quantiles(finite, fractions))
    results = iter(engine.query(columns, f"SELECT {', '.join(aggregates)} FROM {{data}}")[0])
    total = next(results)
    summaries = []
    for feature in features:
        summary = _Summary(feature, total, nulls=total - next(results))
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
            SELECT feature, category, occurrences FROM (
                SELECT *, row_number() OVER (PARTITION BY feature ORDER BY occurrences DESC, category) AS place
                FROM (
                    SELECT feature, category, count(*) AS occurrences
                    FROM (SELECT {engine.unpivot([f"v{n}" for n in categorical])} FROM {{data}}) AS unpivoted
                    WHERE category IS NOT NULL GROUP BY feature, category
                ) AS counted
            ) AS placed WHERE place <= {CATEGORIES_MAX} AND occurrences >= {COUNT_MIN} ORDER BY feature, place"""
        for index, category, count in engine.query(columns, sql):
            summaries[categorical[index]].categories.append((category, count))
    return summaries


def _key_hash(engine: _DuckDB | _Spark, keys: Sequence[str]) -> str:
    """Null for a key with a null part, which is no entity."""
    return f"CASE WHEN {' AND '.join(f'{engine.quote(key)} IS NOT NULL' for key in keys)} THEN {engine.hash(keys)} END"


def _sample(engine: _DuckDB | _Spark, keys: Sequence[str], one_in: int, values: Sequence[str], fewer: int) -> list[Any]:
    """The values of one random row per key, for one key in `one_in` times `fewer`."""
    columns = [*(f"{value} AS v{n}" for n, value in enumerate(values)), f"{_key_hash(engine, keys)} AS key_hash"]
    sql = f"""
        SELECT {", ".join(f"v{n}" for n in range(len(values)))} FROM (
            SELECT *, row_number() OVER (PARTITION BY key_hash ORDER BY draw) AS choice
            FROM (SELECT *, {engine.random(0)} AS draw FROM {{data}} WHERE key_hash % {one_in * fewer} = 0) AS drawn
        ) AS ranked WHERE choice = 1"""
    return engine.query(columns, sql)


def _sample_rows(engine: _DuckDB | _Spark, units: Units, values: Sequence[str], fewer: int) -> list[Any]:
    return engine.query(*_rows_query(engine, units, values, PROFILE_KEYS // fewer))


def _rows_query(engine: _DuckDB | _Spark, units: Units, values: Sequence[str], limit: int) -> tuple[list[str], str]:
    """The arguments of `query` for random rows, with at most one for each key of each unit."""
    columns = [f"{value} AS v{n}" for n, value in enumerate(values)]
    columns += [f"{_key_hash(engine, keys)} AS k{n}" for n, keys in enumerate(units)]
    rows = "{data}"
    for n in range(len(units)):
        # Each step draws again, because the rows that have won an earlier one have low numbers.
        drawn = f"(SELECT *, {engine.random(n)} AS draw{n} FROM {rows}) AS drawn"
        ranked = (
            f"(SELECT *, row_number() OVER (PARTITION BY k{n} ORDER BY draw{n}) AS choice{n} FROM {drawn}) AS ranked"
        )
        rows = f"(SELECT * FROM {ranked} WHERE choice{n} = 1 OR k{n} IS NULL) AS chosen"
    drawn = f"(SELECT *, {engine.random(len(units))} AS draw FROM {rows}) AS drawn"
    return columns, f"SELECT {', '.join(f'v{n}' for n in range(len(values)))} FROM {drawn} ORDER BY draw LIMIT {limit}"


def _request_entries(
    engine: _DuckDB | _Spark, view: Mapping[str, Any], requests: Mapping[str, Units]
) -> Iterator[list[Entry]]:
    types, keys = inputs_of(view) | outputs_of(view), tuple(dict(view["keys"])) if requests else ()
    for units in dict.fromkeys(requests.values()):
        members = [_Feature(name, types[name], 0, keys) for name, own in requests.items() if own == units]
        for part in (part for batch in _batches(members, FEATURES_PER_QUERY) for part in _limit_texts(batch)):
            yield from _entries(engine, part, "FALSE", partial(_sample_rows, engine, units))


def _entries(
    engine: _DuckDB | _Spark,
    features: Sequence[_Feature],
    is_missing: str,
    sample: Callable[[Sequence[str], int], list[Any]],
) -> Iterator[list[Entry]]:
    """The profile's entries for features that are sampled together, at each level of detail.

    `sample` takes the SQL of the values, and a factor by which to reduce the sample.
    """
    keys, selected = features[0].keys, []
    for feature in features:
        selected.append((column := engine.quote(feature.name), feature.type))
        if feature.item_type:
            # This hash is independent of the one that selects keys.
            position = f"abs({engine.hash(keys * 2)} % nullif({engine.measures['Array'].format(column)}, 0))"
            selected.append((f"{engine.item}({column}, CAST({position} + 1 AS INT))", feature.item_type))
    measures = [of if kind.startswith("Int") else _measure(engine, of, kind, TEXT_CHARS_MAX) for of, kind in selected]
    rows = sample([*measures, f"({is_missing})"], 1)
    missing = sum(row[-1] for row in rows)
    columns = ([value for value in column if value is not None] for column in zip(*rows, strict=True))
    for feature in features:
        values = next(columns, [])
        entries = profile_module.of_values(feature.name, feature.type, values)
        if feature.item_type:
            items = next(columns, [])
            parts = profile_module.of_values(feature.name, feature.item_type, items)
            entries = profile_module.nest(entries, "items", len(items), parts)
        if "Array<Float" in feature.type and (filled := sum(length > 0 for length in values)):
            head = f"{engine.slice}({engine.quote(feature.name)}, 1, {VECTOR_ITEMS_MAX})"
            vectors = sample([head], max(1, round(filled / PROFILE_VECTORS)))
            entries = profile_module.with_vectors(entries, [vector for (vector,) in vectors if vector])
        counts = {name: count for name, count in (("nulls", len(rows) - len(values)), ("missing", missing)) if count}
        yield [{"name": feature.name, "keys": len(rows), **counts, **entry} for entry in entries]


def _encode(entries: Sequence[str]) -> str:
    return f'{{"version":{PROFILE_VERSION},"revision":{PROFILE_REVISION},"features":[{",".join(entries)}]}}'


def _fit(features: Sequence[Sequence[Mapping[str, Any]]], room: int) -> list[str]:
    """The most detailed entries that fit into `room` bytes. If none do, the last features are left out."""
    for level in range(len(DETAIL)):
        kept: list[str] = []
        size = 0
        for entries in features:
            text = json.dumps(entries[level], separators=(",", ":"), ensure_ascii=False)
            size += len(text.encode()) + 1
            if size > room:
                break
            kept.append(text)
        if len(kept) == len(features):
            break
    return kept


def _time(number: float, unit: str) -> Any:
    import numpy as np
    import pandas as pd

    if unit == "D":
        return pd.Timestamp(np.datetime64(round(number), "D"))
    return pd.Timestamp(np.datetime64(round(number), "us"), tz="UTC")
