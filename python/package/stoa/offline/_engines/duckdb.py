"""The `Engine` that runs on an embedded DuckDB."""

import itertools
import os
import re
import shutil
import tempfile
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from ..._progress import Meter
from ..._temporary import using_temporary_space
from ...errors import InvalidInput, StoaError, Unavailable
from .._tables.files import DataFile
from .._tables.table import Table
from .engine import same_keys, without_orders
from .memory import available_bytes

_MEMORY_BYTES_DEFAULT = 4 << 30
# DuckDB needs buffers for each thread, whatever the size of the data.
_MEMORY_BYTES_MIN = 128 << 20
_THREAD_BYTES = 128 << 20
# The memory per row for an as-of join and the windows before it, with a margin for uneven buckets.
_ROW_BYTES = 256
_BUCKETS_MAX = 1024
_POLL_S = 0.1
_UNITS = {"": 1, "k": 10**3, "m": 10**6, "g": 10**9, "t": 10**12, "ki": 2**10, "mi": 2**20, "gi": 2**30, "ti": 2**40}


class DuckDB:
    """An `Engine` with its own database and temporary directory. `close` or garbage collection deletes both."""

    in_row_order = "ORDER BY _row"

    @using_temporary_space()
    def __init__(self, memory_limit: int | str | None = None, meter: Meter | None = None) -> None:
        self._memory_bytes = _parse_memory(memory_limit)
        self._meter = meter or Meter(False)
        self._numbers = itertools.count()
        self._done, self._label_rows = 0.0, 0
        self.directory = Path(tempfile.mkdtemp(prefix="stoa-training-"))
        database = duckdb.connect(
            config={
                "autoinstall_known_extensions": False,
                "autoload_known_extensions": False,
                "python_enable_replacements": False,
                "temp_directory": str(self.directory / "spill"),
                "memory_limit": f"{self._memory_bytes}B",
            }
        )
        # In Jupyter, the first connection refuses to track progress without ipywidgets.
        self.connection = database.cursor()
        self.close = weakref.finalize(self, _close, database, self.directory, os.getpid())
        [(cores,)] = self.fetch("SELECT current_setting('threads')")
        self.connection.execute(
            f"SET GLOBAL threads = {min(cores, self._memory_bytes // _THREAD_BYTES)}; SET GLOBAL TimeZone = 'UTC';"
            "SET enable_progress_bar = true; SET enable_progress_bar_print = false; SET max_expression_depth = 100000"
        )

    def load(self, parts: Iterable[pa.Table], rows: int) -> str:
        """Stores the labels. There is at least one part."""
        name, self._label_rows = self._name(), rows
        for at, part in enumerate(parts):
            self.connection.register("part", part)
            self._run(f"{f'INSERT INTO {name}' if at else f'CREATE TABLE {name} AS'} SELECT * FROM part")
            self.connection.unregister("part")
        return name

    def read(self, query: str, batch_rows: int) -> Iterator[pa.Table]:
        """Streams a result, in at least one part. Several threads can do so at once."""
        with self._errors(), self.connection.cursor() as cursor:
            cursor.execute("SET arrow_large_buffer_size = true")
            reader = cursor.sql(query).to_arrow_reader(batch_rows)
            parts = (pa.Table.from_batches([batch]) for batch in reader)
            yield next(parts, reader.schema.empty_table())
            yield from parts

    @using_temporary_space()
    def scan(self, table: Table, files: Sequence[DataFile], columns: Sequence[str]) -> str:
        if table.storage.is_local:
            paths: list[str | Path] = [table.storage.uri_of(file.path) for file in files]
            if table.state.switches:
                # The files may all be from generations that lacked a column.
                paths.append(empty := self.directory / f"{self._name()}.parquet")
                pq.write_table(table.spec.schema.empty_table(), empty)
            return without_orders(self, parquet_relation(paths), table.hidden_orders(files))
        # DuckDB reads S3 only with an extension, which it would have to download.
        path, done, total = self.directory / f"{self._name()}.parquet", 0, sum(file.rows for file in files)
        schema = pa.schema(map(table.spec.schema.field, columns))
        texts = [field.name for field in schema if pa.types.is_string(field.type)]
        with pq.ParquetWriter(path, schema, use_dictionary=texts) as writer:
            for part in table.read_all(files, columns):
                writer.write_table(part)
                done += len(part)
                self._meter.show(("reading", done, max(done, total)))
        return parquet_relation([path])

    def constant(self, rows: pa.Table) -> str:
        return self.load([rows], self._label_rows)

    def store(self, query: str, share: float = 0.0) -> str:
        self._run(f"CREATE TABLE {(name := self._name())} AS {query}", share)
        return name

    def store_by_rows(self, query: Callable[[str], str], labels: str, size_bytes: int, share: float = 0.0) -> str:
        # Hash joins and a sort that all spill at once can run out of memory. A row is held by a join and by the sort.
        count = min(-(-2 * size_bytes // self._memory_bytes), _BUCKETS_MAX)
        if count <= 1:
            return self.store(query("TRUE"), share)
        [(first, last)] = self.fetch(f"SELECT min(_row), max(_row) FROM {labels} l")
        name, step = self._name(), (last - first) // count + 1
        for start in range(first, last + 1, step):
            target = f"CREATE TABLE {name} AS" if start == first else f"INSERT INTO {name}"
            self._run(f"{target} {query(f'_row BETWEEN {start} AND {start + step - 1}')}", share / count)
        return name

    def drop(self, *relations: str) -> None:
        for name in relations:
            self.connection.execute(f"DROP TABLE {name}")

    def fetch(self, query: str) -> list[tuple[Any, ...]]:
        return self._run(query)

    def buckets(self, labels: str, events: str, keys: Sequence[str], rows: int) -> list[tuple[str, str]]:
        count = min(-(-rows * _ROW_BYTES // self._memory_bytes), _BUCKETS_MAX)
        if count <= 1:
            return [(labels, events)]
        return list(zip(self._split(labels, keys, count), self._split(events, keys, count), strict=True))

    def as_of(self, labels: str, events: str, keys: Sequence[str], ties: Sequence[str]) -> str:
        # ASOF JOIN picks any of several rows with the same time, so that must be unique.
        names = ", ".join(keys)
        if len(ties) > 1:
            last = f"PARTITION BY {names}, _clock ORDER BY {', '.join(f'{tie} DESC' for tie in ties)}"
            right = f"SELECT {names}, _clock, _order FROM {events} e QUALIFY row_number() OVER ({last}) = 1"
            time = "_time"
        else:
            right = f"SELECT {names}, _clock::HUGEINT * {1 << 64} + _order AS _clock, _order FROM {events} e"
            time = f"_time::HUGEINT * {1 << 64} + {(1 << 63) - 1}"
        return f"""
            SELECT l._row, e._order FROM (SELECT _row, {names}, {time} AS _clock FROM {labels} l) l
            ASOF JOIN ({right}) e ON {same_keys(keys, "l", "e")} AND l._clock >= e._clock"""

    def quote(self, name: str) -> str:
        return '"' + name.replace('"', '""') + '"'

    def microseconds(self, timestamp: str) -> str:
        return f"epoch_us({timestamp})"

    def with_scale(self, integer: str, scale: int) -> str:
        return f"{integer} * CAST('{Decimal(1).scaleb(-scale):f}' AS DECIMAL(38, {scale}))"

    def struct(self, fields: Mapping[str, str]) -> str:
        return f"struct_pack({', '.join(f'{name} := {value}' for name, value in fields.items())})"

    def array(self, item: str) -> str:
        return f"[{item}]"

    def explode(self, array: str) -> str:
        return f"unnest({array})"

    def series(self, first: str, last: str) -> str:
        return f"generate_series({first}, {last})"

    def collect(self, item: str, rank: str) -> str:
        return f"list({item} ORDER BY {rank})"

    def fold(self, item: str, step: str) -> str:
        return f"list_reduce(list_sort(list({item})), lambda state, event: {step})"

    def _name(self) -> str:
        return f"t{next(self._numbers)}"

    def _split(self, relation: str, keys: Sequence[str], count: int) -> list[str]:
        """Reads the relation once, however many buckets there are."""
        directory = self.directory / self._name()
        # DuckDB partitions by bits of the same hash. A prime keeps the buckets independent of those.
        rows = f"SELECT *, hash({', '.join(keys)}) % 65521 % {count} AS _bucket FROM {relation} r"
        options = "FORMAT parquet, PARTITION_BY _bucket, COMPRESSION uncompressed, DICTIONARY_SIZE_LIMIT 0"
        self._run(f"COPY ({rows}) TO {_text(directory)} ({options})")
        parts = [list(directory.glob(f"_bucket={at}/*")) for at in range(count)]
        return [parquet_relation(paths) if paths else f"(SELECT * FROM {relation} r LIMIT 0)" for paths in parts]

    def _run(self, statement: str, share: float = 0.0) -> list[tuple[Any, ...]]:
        """Runs a query in another thread, so that this one can show progress and handle Ctrl-C."""
        with self._errors(), ThreadPoolExecutor(1) as pool:
            result = pool.submit(lambda: self.connection.execute(statement).fetchall())
            try:
                while not wait([result], _POLL_S).done:
                    self._show(self._done + share * max(self.connection.query_progress(), 0) / 100)
            except BaseException:
                # An interrupt is lost if the query has not started yet.
                while not result.done():
                    self.connection.interrupt()
                    wait([result], _POLL_S)
                raise
            self._done += share
            self._show(self._done)
            return result.result()

    def _show(self, done: float) -> None:
        if self._label_rows:
            self._meter.show(("joining", round(min(done, 1) * self._label_rows), self._label_rows))

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except duckdb.OutOfMemoryException as error:
            cause = str(error).splitlines()[0]
            raise StoaError(f"{cause}; raise memory_limit (--memory-limit), or free {self.directory.parent}") from None
        except duckdb.IOException as error:
            raise Unavailable(str(error).splitlines()[0]) from error


def background_memory() -> int:
    """The memory limit for work that has no option for one."""
    return _memory_up_to(1 << 30)


def _memory_up_to(wanted_bytes: int) -> int:
    """A memory limit that leaves half of the machine's or container's memory to the rest of the process."""
    return max(min(wanted_bytes, available_bytes() // 2), _MEMORY_BYTES_MIN)


def parquet_relation(paths: Iterable[str | Path]) -> str:
    # DuckDB treats every path as a glob pattern.
    listed = ", ".join(_text(re.sub(r"[*?[]", r"[\g<0>]", str(path))) for path in paths)
    # The minimum and maximum in a file's statistics omit NaN. By default, DuckDB concludes that there is none.
    return f"read_parquet([{listed}], union_by_name = true, hive_partitioning = false, can_have_nan = true)"


def _text(value: object) -> str:
    return "'" + str(value).replace("'", "''") + "'"


def _parse_memory(limit: int | str | None) -> int:
    if limit is None:
        return _memory_up_to(_MEMORY_BYTES_DEFAULT)
    found = re.fullmatch(r"(\d+(?:\.\d+)?) *([kmgt]i?|)b?", str(limit).strip().lower())
    if not found or (size := int(float(found[1]) * _UNITS[found[2]])) < _MEMORY_BYTES_MIN:
        raise InvalidInput(f"the memory limit is {limit!r}; expected a size of at least 128MiB, such as 4GiB")
    return size


def _close(connection: duckdb.DuckDBPyConnection, directory: Path, process: int) -> None:
    # A forked child must leave its parent's files alone.
    if os.getpid() == process:
        connection.close()
        shutil.rmtree(directory, ignore_errors=True)
