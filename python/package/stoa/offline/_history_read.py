"""`History.read` and `stoa history read`: options, permissions, gaps and retention.

The `stoa` binary checks that this file exists before it runs the command, so the file must keep its path.
"""

import json
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from .._arrow import type_of
from .._consequences import Accept, kinds_of, require
from .._group import Group
from .._progress import Meter, Progress
from .._terminal import print_text
from ..errors import Conflict, InvalidInput
from ._engines.duckdb import DuckDB
from ._erasure.pending_erasures import hide_erased
from ._queries.duplicates import counted_twice
from ._queries.history_query import HistoryQuery, Selected
from ._queries.overlap import _exact_time
from ._tables.locate import current_tables
from ._tables.outages import reported_gaps
from ._tables.pins import Pin, retry_lost_files
from ._tables.schema import ORIGIN, TIME, FeatureSpec, GroupSpec
from ._tables.segments import END_US, START_US
from ._tables.table import Table
from ._training.build import authorize_history, output_path
from ._training.history_labels import try_record_export
from ._training.history_rows import HistoryReport, HistoryRows
from ._training.time_option import Time, parse_time
from ._training.training_set import _cast, batch_rows

if TYPE_CHECKING:
    from .._client import Client

# More corrections than this suggest distinct events that share a key and time.
_CORRECTED_SHARE_MAX = 0.01


@dataclass(frozen=True)
class Options:
    """See `History.read`."""

    columns: Sequence[str] | None
    rename: Mapping[str, str]
    accept_gaps: bool
    wait: bool
    memory_limit: int | str | None
    progress: Progress = True
    spark: Any = None
    accept: Accept = ()
    skips_removed: bool = False
    """Whether a start that retention has passed moves to the oldest retained time, instead of being an error."""


def read(group: Group, start: Time, end: Time, options: Options) -> Any:
    native, accepted = group._reopen(), kinds_of(options.accept)
    start_us, end_us = _range_of(start, end, native.now_us())
    names = [one.name for one in _features(GroupSpec(native.definition()), options.columns)]
    authorize_history(group, native, names)
    with closing(Meter(options.progress)) as meter, closing(_engine(options, meter)) as engine:
        table = current_tables(group._link, [group.name], wait=options.wait, meter=meter)[group.name]
        # Fetched after the table, so that its types are wide enough for all rows.
        spec = GroupSpec(group._reopen().definition())
        features = _features(spec, names)
        fields = _fields(spec, features, options.rename)
        if not options.accept_gaps:
            _check_gaps(table)
        hide_erased(group._link, [table])
        pin, gaps = Pin.of(table), reported_gaps(table)

        def select() -> Selected:
            # A log has nothing before its cutoff, so all that it has is a complete period.
            skips_removed = options.skips_removed or (spec.is_log and start is None)
            retained_us = table.state.retained_from_us if skips_removed else None
            first_us = start_us if retained_us is None else max(start_us, retained_us)
            _check_retention(table, first_us)
            return HistoryQuery(engine, pin, first_us, end_us).run(features)

        found = retry_lost_files({group.name: pin}, select)
        require(counted_twice({spec.name: found.copies}), accepted)
        unwritten = {fields[f"_value_{at}"].name: count for at, count in found.unwritten.items()}
        entity, time = spec.definition["entity"], fields["_event_time"].name
        report = HistoryReport(spec.name, entity, list(spec.keys), time, found.rows, found.corrected, unwritten, gaps)
        _warn_if_corrected(report)
        if options.spark is None:
            parts = _parts(engine, found, fields, meter)
            return HistoryRows(pa.schema(fields.values()), parts, report, partial(_record_export, group, entity))
        columns = [f"{column} AS {engine.quote(field.name)}" for column, field in fields.items()]
        frame = engine.frame(found.relation).orderBy(*found.order).selectExpr(*columns)
        frame.history_report = report
        return frame


def run_command(client: "Client", job: Mapping[str, Any]) -> int:
    target, rename = output_path(job), dict(pair.partition("=")[::2] for pair in job["rename"])
    options = Options(
        job["column"] or None,
        rename,
        job["accept_gaps"],
        not job["no_wait"],
        job["memory_limit"],
        accept=job.get("accept", ()),
    )
    rows = read(client.group(job["group"]), job["start"], job["end"], options)
    rows.to_parquet(target)
    print_text(json.dumps({"path": target, **asdict(rows.report)}) if job["json"] else f"{rows!r}\nwritten to {target}")
    return 0


def _range_of(start: Time, end: Time, now_us: int) -> tuple[int, int]:
    start_us = START_US if start is None else parse_time("start", start, now_us)
    end_us = END_US if end is None else parse_time("end", end, now_us)
    if start_us > end_us:
        raise InvalidInput(f"start ({start}) is after end ({end})")
    return start_us, end_us


def _features(spec: GroupSpec, columns: Sequence[str] | None) -> list[FeatureSpec]:
    live = {one.name: one for one in spec.features if not one.dropped and one.name != ORIGIN}
    written = {name: one for name, one in live.items() if one.position not in spec.aggregates}
    names = dict.fromkeys(written if columns is None else [columns] if isinstance(columns, str) else columns)
    for name in names:
        if name in live and name not in written:
            raise InvalidInput(f"{name} is an aggregate, which history does not store; a training set computes it")
        if name not in written and name not in (*spec.keys, _time_column(spec)):
            raise InvalidInput(f"{spec.name} has no feature {name}, only {', '.join(written) or 'aggregates'}")
    return [written[name] for name in names if name in written]


def _time_column(spec: GroupSpec) -> str:
    """The name of the event time column, which is the same as in a scan."""
    name, taken = spec.definition["event_time"], [*spec.keys, *(one.name for one in spec.features if not one.dropped)]
    return str(name) if name and name not in taken else "_event_time"


def _fields(spec: GroupSpec, features: Sequence[FeatureSpec], rename: Mapping[str, str]) -> dict[str, pa.Field]:
    """The result's field for each column of `Selected.relation`."""
    fields = {f"_key_{at}": pa.field(name, type_of(kind)) for at, (name, kind) in enumerate(spec.keys.items())}
    fields["_event_time"] = pa.field(_time_column(spec), TIME)
    fields |= {f"_value_{one.position}": pa.field(one.name, one.declared_type) for one in features}
    names = [field.name for field in fields.values()]
    renamed = [rename.get(name, name) for name in names]
    for old, new in rename.items():
        if old not in names:
            raise InvalidInput(f"cannot rename {old}: the columns are {', '.join(names)}")
        if not (new and isinstance(new, str)) or renamed.count(new) > 1:
            raise InvalidInput(f"cannot rename {old} to {new!r}; choose a name that no other column has")
    return {column: field.with_name(name) for (column, field), name in zip(fields.items(), renamed, strict=True)}


def _check_gaps(table: Table) -> None:
    if gaps := [gap for gap in reported_gaps(table) if not gap.accepted]:
        name, more = table.spec.name, f", and {len(gaps) - 1} more" if len(gaps) > 1 else ""
        raise Conflict(
            f"the history of {name} has a gap {gaps[0]}{more}. Rows of any period may be missing; accept that with "
            f"`stoa history gaps {name} --accept`, or once with accept_gaps=True (--accept-gaps)"
        )


def _check_retention(table: Table, start_us: int) -> None:
    if (first_us := table.state.retained_from_us) is not None and start_us < first_us:
        raise InvalidInput(
            f"retention has removed older rows of {table.spec.name}; set start (--start) to {_exact_time(first_us)} "
            "or later"
        )


def _warn_if_corrected(report: HistoryReport) -> None:
    if report.corrected > report.rows * _CORRECTED_SHARE_MAX:
        warnings.warn(
            f"{report.group}: {report.corrected:,} of {report.rows:,} rows were written more than once with the same "
            "key and time but other values, and only the last values are returned. If those are separate events, "
            "write them to a feature group with aggregates, or with a key that tells them apart",
            stacklevel=4,
        )


def _engine(options: Options, meter: Meter) -> Any:
    if options.spark is None:
        return DuckDB(options.memory_limit, meter)
    from ._engines.spark import Spark

    return Spark(options.spark)


def _parts(engine: DuckDB, found: Selected, fields: Mapping[str, pa.Field], meter: Meter) -> Iterator[pa.Table]:
    schema, done = pa.schema(fields.values()), 0
    for part in engine.read(f"SELECT {', '.join(fields)} FROM {found.relation}", batch_rows(schema.types)):
        yield pa.table([_cast(part[column], field.type) for column, field in fields.items()], schema=schema)
        if done := done + len(part):
            meter.show(("reading", done, found.rows))


def _record_export(group: Group, entity: str, path: str) -> None:
    if not try_record_export(group._link, group.name, entity, path):
        # Raises if the feature group was dropped meanwhile.
        group._reopen()
        raise Conflict(f"the cluster cannot record an export of {group.name} for erasure receipts; upgrade its nodes")
