"""Labels in memory or in files. Only their keys and times enter the join, so the other columns keep their types."""

import os
import re
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import date
from decimal import Decimal
from functools import partial
from itertools import chain
from pathlib import Path
from stat import S_ISDIR
from types import NoneType
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset
import pyarrow.parquet as pq

from ..._answer import pandas_of
from ..._columns import flattened, frame_columns, in_memory, is_single
from ..._file_options import LabelFile
from ..._frames import ARROW_ERRORS, to_array, typed_column
from ..._terminal import escape_line
from ..._values import to_python
from ...errors import InvalidInput, NotFound, StoaError, _in_python_terms
from .._tables.storage import Storage
from .export import PandasColumns, decode_categoricals, extension_columns, nullable_dtype, with_pandas_types
from .label_csv import decompressed, read_csv
from .label_parquet import open_parquet, parse_columns, refuse_variants, with_columns
from .label_tables import check_outside_tables, copy_delta_table, is_delta_table
from .label_values import LabelColumns, convert, convert_time, find_columns
from .on_demand import BATCH_ROWS, inputs_of
from .spooled_rows import SpooledRows

# The format of time strings, or the unit of numeric times, is inferred from this many rows at once.
_KEY_ROWS = 1 << 20
_PART_ROWS = 1 << 16
# The stack level of the call of `View.training_set`, from `_open_file`.
_CALLER = 8
# pyarrow keeps the values of a column whose objects are all of one of these classes.
_KEPT_CLASSES = (int, float, Decimal, str, bytes, date, np.number, np.bool_)
_UNNAMED_INDEX = re.compile(r"__index_level_\d+__")


class SavedLabels(NamedTuple):
    """Files of labels, in row order."""

    storage: Storage
    paths: Sequence[str]


class Labels:
    """`columns` is from `find_columns`. Subclasses differ in where the rows are."""

    rows: int
    columns: LabelColumns

    def stored_parts(self) -> Iterator[pa.Table]:
        """The rows, with all that restores a pandas index. There is at least one part."""
        raise NotImplementedError

    def parts(self) -> Iterator[pa.Table]:
        for part in self.stored_parts():
            unnamed = [name for name in part.column_names if _UNNAMED_INDEX.fullmatch(name)]
            yield part.drop_columns(unnamed).replace_schema_metadata()

    def to_pandas(self) -> pd.DataFrame:
        table = pa.concat_tables(self.stored_parts())
        frame = table.to_pandas()
        for name in table.column_names:
            # As floats, they would lose digits.
            if pa.types.is_integer(table[name].type) and name in frame and frame[name].dtype.kind == "f":
                frame[name] = pd.array(table[name].to_pandas(integer_object_nulls=True).to_numpy())
        return frame

    def pandas_columns(self) -> PandasColumns:
        """For an export: columns keep their pandas types, and become nullable only if they have nulls."""
        first = decode_categoricals(next(self.stored_parts()))
        names = [
            field.name for field in first.schema if nullable_dtype(field.type) and not first[field.name].null_count
        ]
        complete = names if len(first) == self.rows else self._without_nulls(names)
        return {**dict.fromkeys(complete), **extension_columns(first.schema)}

    def keys_and_times(self) -> Iterator[pa.Table]:
        """The relation that the join takes."""
        first = 0
        for part in self._sources():
            converted = {
                alias: convert_time(name, part[name], first)
                if alias == "_time"
                else convert(name, part[name], kind, first)
                for alias, (name, kind) in self.columns.items()
            }
            rows = len(converted["_time"])
            yield pa.table({"_row": np.arange(first, first + rows), **converted})
            first += rows

    def values(self, name: str) -> Iterator[Any]:
        """The values of an input, as Python objects."""
        name = self.columns.inputs[name]
        kind = self.columns.types[name]
        for part in self._parts_with(name):
            column = part[name]
            for start in range(0, len(column), BATCH_ROWS):
                yield from to_python(getattr(column, "iloc", column)[start : start + BATCH_ROWS], kind)

    def _without_nulls(self, names: list[str]) -> list[str]:
        for part in self.stored_parts():
            names = [name for name in names if not part[name].null_count]
        return names

    def _parts_with(self, name: str) -> Iterator[Any]:
        return self._sources()

    def _sources(self) -> Iterator[Any]:
        """Parts whose key and time columns can be taken by name."""
        return self.stored_parts()


def open_labels(given: Any, view: Mapping[str, Any], time: str, scratch: Path) -> Labels:
    """`scratch` is a directory that lasts as long as the labels."""
    if isinstance(given, SavedLabels):
        return _ParquetLabels(open_parquet(download(given, scratch), view, time), view, time)
    if isinstance(given, str | os.PathLike):
        given = LabelFile(os.fspath(given), {})
    if isinstance(given, LabelFile):
        return _open_file(given, view, time, scratch)
    if isinstance(given, SpooledRows):
        return _SpooledLabels(given, view, time)
    if isinstance(given, pd.Series):
        given = given.to_frame()
    if isinstance(given, pd.DataFrame):
        return _FrameLabels(given, view, time)
    given = in_memory(given)
    if isinstance(given, list | tuple) and not given:
        given = {name: [] for name in (*dict(view["keys"]), *inputs_of(view), time)}
    columns = frame_columns(given)
    found = find_columns([name for name, _ in columns], view, time)
    lengths = {len(values): name for name, values in columns if not is_single(values)}
    if len(lengths) > 1:
        sizes = ", ".join(f"{name} has {rows}" for rows, name in lengths.items())
        raise InvalidInput(f"the columns of the labels differ in length: {sizes}")
    rows = next(iter(lengths), 1)
    arrays = {name: _array(name, [one] * rows if is_single(one) else one, found) for name, one in columns}
    metadata = given.schema.metadata if isinstance(given, pa.Table) else None
    return _TableLabels(pa.table(arrays, metadata=metadata), found)


def download(files: SavedLabels, scratch: Path) -> list[str]:
    """Local copies, in order."""
    storage, paths = files
    copies = [str(scratch / f"labels-{at}-{os.path.basename(path)}") for at, path in enumerate(paths)]
    for path, copy in zip(paths, copies, strict=True):
        try:
            storage.download(path, copy)
        except FileNotFoundError:
            raise NotFound(f"there is no file of labels at {storage.uri_of(path)}") from None
    return copies


class _ParquetLabels(Labels):
    """They are read twice, for the join and for the output, and never all at once."""

    def __init__(self, dataset: pyarrow.dataset.Dataset, view: Mapping[str, Any], time: str) -> None:
        self._dataset = dataset
        self._versions = self._current_versions()
        self.columns = find_columns(self._dataset.schema.names, view, time)
        self.rows = self._dataset.count_rows()

    def stored_parts(self) -> Iterator[pa.Table]:
        return self._read(None, _PART_ROWS)

    def _sources(self) -> Iterator[Any]:
        return self._read(list({name for name, _ in self.columns.values()}), _KEY_ROWS)

    def _parts_with(self, name: str) -> Iterator[Any]:
        return self._read([name], _PART_ROWS)

    def _without_nulls(self, names: list[str]) -> list[str]:
        # Parquet statistics usually answer this.
        return [name for name in names if not self._dataset.count_rows(pc.field(name).is_null())]

    def _read(self, names: list[str] | None, rows: int) -> Iterator[pa.Table]:
        if self._current_versions() != self._versions:
            raise StoaError(f"{self._dataset.files[0]} has changed since the training set was built; build it again")
        schema = self._dataset.schema
        pending = [schema.empty_table().select(names or schema.names)]
        for file in self._dataset.get_fragments():
            for group in file.split_by_row_group():
                for batch in group.to_batches(schema, names, batch_size=rows, batch_readahead=0):
                    if sum(map(len, pending)) >= rows:
                        yield pa.concat_tables(pending)
                        pending = []
                    pending.append(pa.Table.from_batches([batch]))
        yield pa.concat_tables(pending)

    def _current_versions(self) -> list[tuple[int, int]] | None:
        with suppress(FileNotFoundError):
            return [(status.st_size, status.st_mtime_ns) for status in map(os.stat, self._dataset.files)]
        return None


class _UnparsedLabels(_ParquetLabels):
    """Keys and times are converted part by part. `refuse` raises the loader's error, which names the option to set."""

    refuse: Callable[[], object]

    def keys_and_times(self) -> Iterator[pa.Table]:
        try:
            yield from super().keys_and_times()
        except InvalidInput as error:
            if "is ambiguous" in str(error):
                self.refuse()
            raise


class _TableLabels(Labels):
    def __init__(self, table: pa.Table, columns: LabelColumns) -> None:
        self._table, self.rows, self.columns = table, len(table), columns

    def stored_parts(self) -> Iterator[pa.Table]:
        yield self._table


class _SpooledLabels(Labels):
    def __init__(self, spooled: SpooledRows, view: Mapping[str, Any], time: str) -> None:
        self._spooled = spooled
        self.rows, self.columns = len(spooled), find_columns(spooled.schema.names, view, time)

    def stored_parts(self) -> Iterator[pa.Table]:
        metadata = with_pandas_types(self._spooled.schema, {}).metadata
        return (part.replace_schema_metadata(metadata) for part in self._spooled._parts())

    def to_pandas(self) -> pd.DataFrame:
        return self._spooled.to_pandas()


class _FrameLabels(Labels):
    def __init__(self, frame: pd.DataFrame, view: Mapping[str, Any], time: str) -> None:
        # The caller may change the frame before asking for the result.
        self._frame, self.rows = frame.copy(), len(frame)
        self._levels = [name for name in frame.index.names if name is not None and name not in frame]
        self.columns = find_columns([str(name) for name in (*self._levels, *frame.columns)], view, time)

    def to_pandas(self) -> pd.DataFrame:
        return self._frame

    def stored_parts(self) -> Iterator[pa.Table]:
        frame = self._frame.rename(columns=str)
        for name, values in frame.items():
            if isinstance(column := _storable(name, values, self.columns), pa.Array):
                frame[name] = (
                    pandas_of(pa.table([column], [name]))[name] if column.null_count else column.to_pandas()
                ).array
            elif column is not values:
                frame[name] = pd.Series(column, dtype=getattr(column, "dtype", object)).array
        try:
            yield pa.Table.from_pandas(frame, preserve_index=bool(self._levels) or None)
        except (pa.ArrowException, OverflowError) as error:
            raise InvalidInput(f"the labels cannot be converted to Arrow: {error}; give the column one type") from None

    def _sources(self) -> Iterator[Any]:
        index = {str(name): self._frame.index.get_level_values(name) for name in self._levels}
        yield index | {str(name): values for name, values in self._frame.items()}


def _open_file(file: LabelFile, view: Mapping[str, Any], time: str, scratch: Path) -> Labels:
    with _file_errors(file, file.path):
        local = _local_copy(file.path, scratch)
    with _file_errors(file, local):
        if (read := read_csv(local, view, time, file.options)) is None:
            return _open_parquet_file(file, local, view, time, scratch)
    table, notes = read
    for note in notes:
        warnings.warn(escape_line(_for_caller(f"{local}: {note}", file, local)), stacklevel=_CALLER)
    return _TableLabels(table, find_columns(table.column_names, view, time))


def _open_parquet_file(file: LabelFile, local: str, view: Mapping[str, Any], time: str, scratch: Path) -> Labels:
    renamed = file.options.get("map")
    dataset = open_parquet(local, view, time, renamed)
    refuse_variants(dataset, file.path)
    parse = _file_errors(file, local)(partial(parse_columns, dataset, local, view, time, file.options))
    parsed = parse(with_keys=any(map(file.options.get, ("unit", "dates", "decimal"))))
    if parsed or renamed:
        parts, copy = with_columns(dataset, parsed, renamed), str(scratch / "labels-parsed.parquet")
        with pq.ParquetWriter(copy, next(parts).schema) as writer:
            for part in parts:
                writer.write_table(part)
        dataset = open_parquet(copy, view, time)
    labels = _UnparsedLabels(dataset, view, time)
    labels.refuse = partial(parse, with_keys=True)
    return labels


def _local_copy(path: str, scratch: Path) -> str:
    """A local file or directory of CSV or Parquet with the labels, which may be the path itself."""
    location = path if "://" in path else os.path.expanduser(path)
    if is_delta_table(location):
        return copy_delta_table(location, scratch)
    if ".csv" not in Path(location).suffixes or os.path.isdir(location):
        check_outside_tables(location)
    local = _download_path(path.rstrip("/"), scratch) if "://" in path else os.path.abspath(location)
    return local if S_ISDIR(os.stat(local).st_mode) else decompressed(local, scratch)


def _download_path(url: str, scratch: Path) -> str:
    """The copy keeps the directory names, which may be columns."""
    directory, _, name = url.rpartition("/")
    storage = Storage(directory)
    root = scratch.joinpath("labels", *(folder for folder in directory.split("/") if "=" in folder))
    root.mkdir(parents=True, exist_ok=True)
    if storage.is_local:
        return storage.uri_of(name)
    try:
        storage.download(name, str(root / name))
    except FileNotFoundError:
        for entry in storage.list(name):
            if entry.size and ".." not in entry.path.split("/"):
                (root / entry.path).parent.mkdir(parents=True, exist_ok=True)
                storage.download(entry.path, str(root / entry.path))
    return str(root / name)


@contextmanager
def _file_errors(file: LabelFile, local: str) -> Iterator[None]:
    try:
        yield
    except InvalidInput as error:
        raise InvalidInput(_for_caller(str(error), file, local)) from None
    except FileNotFoundError:
        raise NotFound(f"there is no file of labels at {file.path}") from None
    except (pa.ArrowException, OSError) as error:
        raise InvalidInput(f"cannot read {file.path}: {error}") from None


def _for_caller(message: str, file: LabelFile, local: str) -> str:
    message = message.replace(local, file.path)
    return message if file.has_flags else _in_python_terms(message, {})


def _array(name: str, values: Any, columns: LabelColumns) -> Any:
    column = _storable(name, flattened(values, columns.types.get(name, "any")), columns)
    try:
        return column if isinstance(column, pa.Array | pa.ChunkedArray) else pa.array(column)
    except ARROW_ERRORS as error:
        raise InvalidInput(f"column {name} of the labels: {error}") from None


def _storable(name: str, values: Any, columns: LabelColumns) -> Any:
    """A column as it was given, unless pyarrow would refuse or change its values. Then they are converted."""
    if (column := typed_column(values)) is not None:
        return column
    if isinstance(values, np.ndarray) and values.ndim > 1:
        values = list(values) if type(values) is np.ndarray else to_python(values)
    elif not isinstance(values, pd.Series) or isinstance(values.dtype, pd.SparseDtype):
        values = to_python(values)
    cells = values.dropna() if isinstance(values, pd.Series) else values
    if key_kind := dict(columns.values()).get(name):
        return values if _are_alike(values) else convert(name, values, key_kind)
    if _are_alike(cells) or _are_plain_arrays(cells):
        return values
    if kind := columns.types.get(name):
        return to_array(name, values, kind)
    if date in map(type, cells):
        return to_array(name, values, "any")
    # Other objects, such as dicts and UUIDs, keep the type that pyarrow gives them.
    return [cell if type(cell) is np.ndarray or isinstance(cell, np.number) else to_python(cell) for cell in values]


def _are_alike(values: Iterable[Any]) -> bool:
    classes = set(map(type, values)) - {NoneType}
    return len(classes) <= 1 and all(issubclass(own, _KEPT_CLASSES) and own is not type(pd.NaT) for own in classes)


def _are_plain_arrays(values: Collection[Any]) -> bool:
    if not set(map(type, values)) <= {list, np.ndarray, NoneType}:
        return False
    return _are_alike(chain.from_iterable(cell for cell in values if type(cell) is list))
