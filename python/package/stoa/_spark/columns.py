"""The columns of a DataFrame that a feature group uses."""

import re
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from .. import _native
from .._frames import column_lookup
from .._write import WriteOptions, column_types
from ..errors import InvalidInput
from .shuffle import HASH_BITS

_EXACT_JSON = (
    "map('timeZone', 'UTC', 'timestampFormat', 'yyyy-MM-dd HH:mm:ss.SSSSSS', "
    "'timestampNTZFormat', 'yyyy-MM-dd HH:mm:ss.SSSSSS')"
)
_TEXT = ("string", "varchar", "char")
# The loader resolves ambiguous strings by looking at the whole column, which no single task has. Each entry has the
# option that settles the ambiguity, the affected feature types, a pattern for the strings, and the option's values.
_AMBIGUOUS = (
    (
        "dates",
        "Date|Timestamp",
        r"(^|[^\d:./-])\d\d?[./-] ?\d\d?[./-] ?\d\d",
        '"day-first", "month-first" or "year-first"',
    ),
    ("decimal", "^(Float|Decimal)", r",|\..*\.", '"point" or "comma"'),
    ("decimal", "^Int", r",|\.\d{3}\b", '"point" or "comma"'),
)


class _Column(NamedTuple):
    name: str
    sql: str
    spark_type: str
    target: str
    target_type: str


class Columns:
    """They are ordered by name, so that their order in the DataFrame does not affect the hash of a row."""

    def __init__(self, group: _native.Group, dtypes: list[tuple[str, str]], options: WriteOptions) -> None:
        types, renamed = column_types(group), options.get("map") or {}
        target_of = column_lookup({name: name for name in types}, renamed)
        self._options, self._count = options, len(dtypes)
        self._used = sorted(
            _Column(name, f"c{at}", kind, target, types[target])
            for at, (name, kind) in enumerate(dtypes)
            if (target := target_of(name))
        )
        self.names = [column.name for column in self._used]
        # Of several matches, the loader takes the mapped one, or else the exact one.
        mapped = set(map(_native.normalized_name, renamed))
        ranked = sorted(self._used, key=lambda one: (_native.normalized_name(one.name) in mapped, one.name in types))
        sources = {column.target: column for column in ranked}
        self._keys = [sources[key] for key in dict(group.keys()) if key in sources]

    def select(self, frame: Any) -> Any:
        """The columns and the rank, under names that need no quoting."""
        key = ", ".join(["0", *map(_hashable_key, self._keys)])
        # Spark's hash skips nulls, which would make (1, null) the same as (null, 1).
        row = ", ".join(["0", *(f"isnull({column.sql}), {_hashable(column)}" for column in self._used)])
        rank = f"shiftleft(xxhash64({key}), {HASH_BITS}) | shiftrightunsigned(xxhash64({row}), {64 - HASH_BITS})"
        values = [f"{_value(column)} AS {column.sql}" for column in self._used]
        return frame.toDF(*(f"c{at}" for at in range(self._count))).selectExpr(*values, f"{rank} AS rank")

    def exact_keys(self) -> list[int]:
        """The positions of the key columns in which different values are different keys, unlike "7" and "07"."""
        exact = (one for one in self._keys if one.spark_type.startswith(_TEXT) == (one.target_type == "String"))
        return [self._used.index(one) for one in exact if one.spark_type not in ("void", "float", "double")]

    def signature(self) -> str:
        return ascii([(column.name, column.spark_type) for column in self._used])

    def refuse_ambiguous(self, rows: pa.Table) -> None:
        for column in (one for one in self._used if one.spark_type.removeprefix("array<").startswith(_TEXT)):
            values, target_type = rows[column.name], column.target_type
            if column.spark_type.startswith("array<"):
                values, target_type = pc.list_flatten(values), target_type.partition("<")[2]
            for option, types, pattern, choices in _AMBIGUOUS:
                if self._options.get(option) or not re.search(types, target_type):
                    continue
                if found := values.filter(pc.match_substring_regex(values, pattern)):
                    raise InvalidInput(
                        f"column {column.name}: the format of {found[0].as_py()!r:.60} is not inferred in a Spark "
                        f"DataFrame; cast the column, or pass {option}={choices}"
                    )

    def unit_sample(self, rows: pa.Table) -> pa.Table | None:
        """Rows that show which unit the loader infers for each column of numeric times."""
        times = [one for one in self._used if one.target_type in ("Date", "Timestamp")]
        numbers = [rows[one.name] for one in times if not one.spark_type.startswith(("date", "timestamp", "void"))]
        positions = {pc.index(values, pc.max(values)).as_py() for values in numbers} - {-1}
        return rows.take(sorted(positions)) if positions else None


def _value(column: _Column) -> str:
    # Arrow would get the binary encoding of a variant.
    return f"to_json({column.sql})" if re.search(r"\bvariant\b(?!:)", column.spark_type) else column.sql


def _hashable(column: _Column) -> str:
    if column.spark_type.startswith(_TEXT):
        # The bytes are hashed, so that the column's collation has no effect.
        return f"CAST({column.sql} AS BINARY)"
    if column.spark_type.startswith("array<") and column.target_type != "Json":
        return f"array_size({column.sql}), {column.sql}"
    if column.target_type == "Json" or "<" in column.spark_type or column.spark_type == "variant":
        return f"to_json(named_struct('value', {column.sql}), {_EXACT_JSON})"
    return column.sql


def _hashable_key(column: _Column) -> str:
    """Strings that are the same key, such as "7", "07" and "7.0", must have the same hash."""
    if column.spark_type.startswith(_TEXT) and column.target_type not in ("String", "Binary"):
        return f"regexp_replace({column.sql}, '[eE].*|[^1-9]', '')" if column.target_type.startswith("Int") else "0"
    return _hashable(column)
