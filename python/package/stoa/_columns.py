"""Takes the columns out of a table of any library. Every argument that holds rows passes through here."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any
from weakref import WeakSet

import numpy as np

from ._imports import importing, prepare_conversions
from ._native import normalized_name
from ._values import is_a, to_python
from .errors import InvalidInput

Columns = list[tuple[str, Any]]
"""Names and columns, in order. A name may occur twice."""

_READ_BY_FAILED_CALLS: WeakSet[Any] = WeakSet()
_IN_MEMORY = ("pandas", "DataFrame"), ("pandas", "Series"), ("polars", "DataFrame"), ("pyarrow", "Table")


def columns_of(table: Any, is_wanted: Callable[[str], object] = bool) -> Columns | None:
    """The columns as they are, or None if the values have no names. Wanted levels of a pandas index come first."""
    if isinstance(table, (list, tuple)):
        if not (table and _is_named(table[0]) and all(map(_is_named, table))):
            return None
        rows = [row if isinstance(row, Mapping) else row._asdict() for row in table]
        names = dict.fromkeys(name for row in rows for name in row)
        return [(str(name), [row.get(name) for row in rows]) for name in names]
    if isinstance(table, (int, float, str)):
        return None
    if isinstance(table, np.ndarray):
        return [(name, table[name]) for name in table.dtype.names] if table.dtype.names else None
    if isinstance(table, Mapping):
        return [(str(name), values) for name, values in table.items()]
    if is_a(table, "pandas", "MultiIndex") and any(table.names):
        table = table.to_frame(index=False)
    if is_a(table, "pandas", "DataFrame"):
        levels = [name for name in table.index.names if name and name not in table and is_wanted(str(name))]
        index = [(name, table.index.get_level_values(name)) for name in levels]
        return [(str(name), values) for name, values in (*index, *table.items())]
    table = _collected(table)
    if is_a(table, "polars", "DataFrame"):
        return [(column.name, column) for column in table.get_columns()]
    return list(zip(table.column_names, table.columns, strict=True)) if hasattr(table, "column_names") else None


def frame_columns(frame: Any, is_wanted: Callable[[str], object] = bool) -> Columns:
    """The columns of an argument that must name them. A pandas Series counts as a frame."""
    columns = columns_of(frame.to_frame() if is_a(frame, "pandas", "Series") else frame, is_wanted)
    if columns is None and not (isinstance(frame, (list, tuple)) and not frame):
        raise InvalidInput(f"expected a pandas, polars or Arrow frame or a dict of columns, got {type(frame).__name__}")
    if isinstance(frame, Mapping):
        common_index(frame.values())
    return columns or []


def select(given: Any, kinds: Mapping[str, str]) -> Mapping[str, Any]:
    """The columns for the names in `kinds`, as far as there are any. Rows without names have all values, in order."""
    if (columns := columns_of(given)) is None:
        if index_of(given) is not None:
            _check_is_column(given, kinds)
        rows = to_python(given, " ".join(kinds.values()))
        if rows is given or (columns := columns_of(rows)) is None:
            return _by_position(rows, kinds)
        given = rows
    found, available = {}, [name for name, _ in columns]
    for name in kinds:
        if (column := match(name, available, kinds)) is None:
            continue
        if available.count(column) > 1:
            raise InvalidInput(f"the frame has the column {column} twice")
        found[name] = columns[available.index(column)][1]
        # In a list of dicts, a missing value would become null.
        for position, row in enumerate(given if isinstance(given, (list, tuple)) else ()):
            if isinstance(row, Mapping) and column not in row:
                raise _wrong_row(position, row, kinds)
    return found


def match(name: str, available: Collection[str], taken: Collection[str]) -> str | None:
    """The column that a load would take for `name`. Those in `taken` match only their own names."""
    if name in available:
        return name
    alike = [one for one in available if one not in taken and normalized_name(one) == normalized_name(name)]
    return alike[0] if len(alike) == 1 else None


def flattened(column: Any, kind: str) -> Any:
    """A matrix of one column, as models return it, counts as that column unless the values are arrays."""
    if not isinstance(column, np.ndarray) or column.ndim != 2 or "Array" in kind or kind in ("Json", "any"):
        return column
    return np.ravel(column) if column.shape[1] == 1 else column


def is_single(given: Any) -> bool:
    """Whether it is one value instead of a column."""
    if type(given) is list:
        return False
    if isinstance(given, (str, bytes, bytearray, memoryview, Mapping, set, frozenset)):
        return True
    # The labels of a Series are its attributes too.
    if hasattr(type(given), "columns"):
        return True
    return not hasattr(given, "__len__") or getattr(given, "ndim", 1) == 0 or is_a(given, "pyarrow", "Scalar")


def index_of(given: Any) -> Any:
    """The index of a pandas frame or column, or None."""
    return given.index if hasattr(given, "iloc") else None


def common_index(columns: Iterable[Any], index: Any = None) -> Any:
    """The index that `index` and all pandas columns must share, because Stoa pairs rows by position."""
    for column in columns:
        if (own := index_of(column)) is None:
            continue
        if index is None:
            index = own
        elif not own.equals(index):
            raise InvalidInput("the columns have different indexes; reindex them, or pass arrays to pair by position")
    return index


def repeatable(given: Any) -> Any:
    """Replaces iterators with lists, because a second reading would find them empty. Arrow streams stay."""
    if isinstance(given, (list, np.ndarray)):
        return given
    if isinstance(given, Mapping):
        return {name: list(column) if isinstance(column, Iterator) else column for name, column in given.items()}
    return list(given) if isinstance(given, Iterator) and not is_arrow_stream(given) else given


@contextmanager
def reading_once(given: Any) -> Iterator[None]:
    """Refuses an iterator or Arrow reader that a failed call has read, because a retry would miss those rows."""
    if not (isinstance(given, Iterator) or is_a(given, "pyarrow", "RecordBatchReader")):
        yield
        return
    if given in _READ_BY_FAILED_CALLS:
        raise InvalidInput(f"a call that failed has already read this {type(given).__name__}; create it again")
    try:
        yield
    except BaseException as error:
        error.add_note(f"The {type(given).__name__} may have been read. Create it again before you retry.")
        # Some built-in iterators have no weak references.
        with suppress(TypeError):
            _READ_BY_FAILED_CALLS.add(given)
        raise


def check_same_names(rows: Any) -> None:
    """Refuses a list of dicts in which one lacks a name, because the null in its place would erase a stored value."""
    if isinstance(rows, (list, tuple)) and rows and isinstance(first := rows[0], Mapping):
        for position, row in enumerate(rows):
            if isinstance(row, Mapping) and row.keys() != first.keys():
                names = ", ".join(sorted(map(str, row.keys() ^ first.keys())))
                raise InvalidInput(
                    f"only one of the rows 0 and {position} has {names}. Pass None or a pandas frame to clear values, "
                    "or write such rows separately to keep them"
                )


def in_memory(given: Any) -> Any:
    """Like `repeatable`, but also reads streams and runs queries."""
    return repeatable(_collected(given))


def is_spark_frame(value: object) -> bool:
    return is_a(value, "pyspark.sql", "DataFrame")


def is_arrow_stream(value: object) -> bool:
    """Whether it yields Arrow batches that need not all be in memory."""
    if not hasattr(value, "__arrow_c_stream__") or any(is_a(value, *kind) for kind in _IN_MEMORY):
        return False
    is_column = is_a(value, "polars", "Series") or is_a(value, "pyarrow", "ChunkedArray")
    return not (is_column or hasattr(type(value), "__arrow_c_array__"))


def _collected(table: Any) -> Any:
    if is_a(table, "polars", "LazyFrame"):
        return table.collect()
    if is_spark_frame(table):
        raise InvalidInput("this call takes no Spark DataFrame; pass its toArrow()")
    if not is_arrow_stream(table):
        return table
    with importing:
        import pyarrow as pa

    prepare_conversions()
    return pa.table(table)


def _is_named(row: object) -> bool:
    return isinstance(row, Mapping) or hasattr(row, "_asdict")


def _check_is_column(series: Any, names: Collection[str]) -> None:
    if all(name in series.index for name in names):
        raise InvalidInput("the Series is a single frame row, so pandas coerced its types; pass frame.iloc[[row]]")
    if series.name not in names and set(names) <= set(series.index.names):
        raise InvalidInput("ambiguous Series: its index has the key names; pass series.index or series.tolist()")


def _by_position(rows: Any, names: Collection[str]) -> Mapping[str, Any]:
    if isinstance(rows, (set, frozenset)):
        raise InvalidInput(f"the rows cannot be a {type(rows).__name__}; pass a list, which sets their order")
    rows = rows if type(rows) is list else [rows]
    if len(names) == 1 and not (rows and isinstance(rows[0], (tuple, list, Mapping))):
        return dict.fromkeys(names, rows)
    for position, row in enumerate(rows):
        if not isinstance(row, (tuple, list)) or len(row) != len(names):
            raise _wrong_row(position, row, names)
    return {name: [row[position] for row in rows] for position, name in enumerate(names)}


def _wrong_row(position: int, row: Any, names: Collection[str]) -> InvalidInput:
    return InvalidInput(f"row {position} is {row!r}; expected one value for each of {list(names)}")
