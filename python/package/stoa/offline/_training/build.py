"""Training sets of a cluster's views: permissions, waiting for the archiver, names, and `stoa training-set`."""

import json
import os
import re
import warnings
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass, replace
from datetime import date
from typing import TYPE_CHECKING, Any

from ... import _native
from ..._columns import is_spark_frame
from ..._consequences import Accept, require
from ..._file_options import LabelFile
from ..._group import Group
from ..._link import Link
from ..._progress import Meter, Progress
from ..._terminal import print_line, print_text
from ..._view import View
from ...errors import Conflict, Forbidden, InvalidInput, NotFound
from .._erasure.pending_erasures import hide_erased
from .._queries.duplicates import counted_twice
from .._queries.visibility import INSTANT_US, Visibility, delay_of_flags
from .._tables.locate import current_tables, reported_table, statuses_of
from .._tables.outages import outages_of, reported_gaps
from .._tables.pins import Pin
from .._tables.state import format_time
from .._tables.storage import Storage
from .._tables.table import Table
from . import named
from .duckdb_job import DuckDBJob
from .export import absolute_path
from .history_labels import LabelSource, check_history_labels, own_rows_group, try_record_export
from .job import Job
from .labels import SavedLabels
from .leaks import leaks_of
from .log_training_set import LogJob, LogTrainingSet, is_log
from .named import Recipe, SavedTrainingSet
from .roles import direct_view, roles_of
from .served_ttls import with_earlier_ttls
from .spooled_rows import SpooledRows

if TYPE_CHECKING:
    from ..._client import Client

_AUTHORIZE_TIMEOUT_S = 30.0
_OTHER_FORMATS = re.compile(r"(?i)\.([ct]sv|txt|jsonl?|ndjson|xlsx?|arrow|feather|orc|avro)(\.(gz|bz2|zst|xz|zip))?$")
_ANY_KEY = {"String": "key", "Binary": b"key", "Bool": False, "Date": date(2000, 1, 1), "Timestamp": date(2000, 1, 1)}


@dataclass(frozen=True)
class Options:
    """See `View.training_set`."""

    as_served: bool = False
    name: str | None = None
    accept_gaps: bool = False
    wait: bool = True
    memory_limit: int | str | None = None
    progress: Progress = True
    spark: Any = None
    strictly_before: bool = False
    delay: Any = None
    current_values: Any = False
    accept: Accept = ()

    def visibility(self, view: Mapping[str, Any]) -> Visibility:
        return Visibility.of(
            view,
            as_served=self.as_served,
            strictly_before=self.strictly_before,
            delay=self.delay,
            current_values=self.current_values,
        )


def build(link: Link, view: View, labels: Any, time: str, options: Options) -> Any:
    definition = authorize(view, as_served=options.as_served)
    visibility = options.visibility(definition)
    check_history_labels(labels, definition)
    source = LabelSource.of(labels, definition)
    if isinstance(labels, LogTrainingSet):
        labels, source = labels._as_labels(definition), labels._source
    name = None if options.name is None else named.full_name(options.name, definition["name"])
    with _start(definition, labels, time, options) as (job, meter):
        if saved := _find_saved(link, name):
            recipe = Recipe.read(saved)
            _check_same_request(saved, recipe, definition, time, visibility, job)
            return _rejoin(link, saved.name, replace(recipe, source=source or recipe.source), definition, job)
        tables = current_tables(link, _groups_of(definition), wait=options.wait, meter=meter)
        # The definition is fetched after the tables, so that its types are wide enough for all their rows.
        definition = view._open().definition()
        visibility = visibility.before_own_events(groups_with_aggregates(tables))
        if visibility.current:
            visibility = replace(visibility, now_us=link.connection().for_project_or_mirror(view.name).now_us())
        if not options.accept_gaps:
            _check_gaps(tables)
            if options.as_served:
                _check_outages(tables, job, visibility)
        if name and any(not gap.repaired for table in tables.values() for gap in table.state.gaps):
            raise Conflict(f"a gap is still being repaired, so {name} would not be reproducible; wait for the archiver")
        hide_erased(link, tables.values())
        pins = {group: Pin.of(table) for group, table in tables.items()}
        _check_retention(tables, job, visibility)
        if options.as_served:
            definition = with_earlier_ttls(definition, tables, job, visibility)
        joined = job.join(definition, pins, visibility)
        # The join may have moved to a newer version of a table.
        _check_retention(tables, job, visibility)
        leaks = leaks_of(definition, joined.report, own_rows_group(labels, definition, time, visibility), visibility)
        consequences = leaks + counted_twice(joined.copies)
        require(consequences, options.accept)
        # Warnings come before saving, so that one that is turned into an error leaves the name free.
        _warn(job.diagnose(pins, visibility)._null_warnings(), name, stacklevel=4)
        if name:
            own = [table for group, table in tables.items() if group.partition("/")[0] == name.partition("/")[0]]
            recipe = Recipe.of(definition | {"accepts_leaks": bool(consequences)}, time, visibility, pins, joined)
            named.save(link, name, replace(recipe, source=source), job, [*own, *tables.values()][0])
        return _result(link, job, definition, name, source)


def build_from_log(
    link: Link, log: Group, definition: dict[str, Any], labels: SpooledRows, source: LabelSource, options: Options
) -> Any:
    """`definition` is a `log_definition`. The labels were just read from the log, so the archiver has their rows."""
    authorize_history(log, log._open(), list(log.features))
    time, visibility = log._open().definition()["event_time"], Visibility()
    name = None if options.name is None else named.full_name(options.name, definition["name"])
    if name and not definition["logged_view"]:
        raise InvalidInput(f"a named training set belongs to a view, and {definition['name']} was dropped; omit name")
    with _start(definition, labels, time, options) as (job, meter):
        if saved := _find_saved(link, name):
            recipe = Recipe.read(saved)
            _check_same_request(saved, recipe, definition, time, visibility, job)
            return _rejoin(link, saved.name, recipe, definition, job)
        tables = current_tables(link, [log.name], wait=False, meter=meter)
        hide_erased(link, tables.values())
        pins = {log.name: Pin.of(tables[log.name])}
        joined = job.join(definition, pins, visibility)
        _check_retention(tables, job, visibility)
        job.diagnose(pins, visibility)
        if name:
            recipe = replace(Recipe.of(definition, time, visibility, pins, joined), source=source)
            named.save(link, name, recipe, job, tables[log.name])
        return _result(link, job, definition, name, source)


def reproduce(client: "Client", name: str, options: Options) -> Any:
    saved = named.find(client._link, name)
    definition, recipe = authorize(client.view(saved.view)), Recipe.read(saved)
    if is_log(recipe.view):
        log = client.group(recipe.view["groups"][0]["name"])
        authorize_history(log, log._open(), [column["name"] for column in recipe.view["columns"]])
        definition = recipe.view
    with _start(recipe.view, SavedLabels(saved.storage, recipe.labels), recipe.time, options) as (job, _):
        return _rejoin(client._link, saved.name, recipe, definition, job)


def authorize(view: View, *, as_served: bool = False) -> dict[str, Any]:
    """Has the cluster check the caller's permissions, by an online read if possible. Returns the current definition."""
    try:
        _read_any_key(view)
        definition = view._open().definition()
        # A read stops at a missing link.
        for columns in (columns for role, columns in roles_of(definition).items() if role.links):
            _read_any_key(direct_view(view, columns))
        return definition
    except Conflict as error:
        view._reopen()
        if not _native.unserved_in_view(view._link.connection().for_project_or_mirror(view.name), view.name):
            raise
        if as_served:
            raise Conflict(f"an as-served training set needs served features: {error}") from None
    return view._open().definition()


def authorize_history(group: Group, native: _native.Group, features: list[str]) -> None:
    """Has the cluster check access to the features, and a role in the project. A grant is not enough to list keys."""
    connection = group._link.for_project(group.name)
    try:
        _native.list_loads(connection, group.name)
    except Forbidden:
        raise Forbidden(
            f"reading the history of {group.name} lists its keys, which needs a role in its project; ask an owner for "
            "the reader role"
        ) from None
    if not features:
        personal = native.personal_features()
        features = [min(group.features, key=lambda name: name in personal)]
    try:
        _read_any_key(View(group._link, group.name, lambda _: connection.join([(native, features)])))
    except Conflict:
        # A node checks permissions before it refuses a feature group that serves no reads.
        if not _native.unserved(native):
            raise


def groups_with_aggregates(tables: Mapping[str, Table]) -> list[str]:
    """A view's definition cannot tell, because a grant hides aggregates."""
    return [group for group, table in tables.items() if table.spec.aggregates]


def run_command(client: "Client", job: Mapping[str, Any]) -> int:
    target = output_path(job)
    options = Options(
        as_served=bool(job.get("as_served")),
        name=job.get("name"),
        accept_gaps=bool(job.get("accept_gaps")),
        wait=not job.get("no_wait"),
        memory_limit=job.get("memory_limit"),
        strictly_before=bool(job.get("strictly_before")),
        delay=delay_of_flags(job.get("delay", ())),
        # The flag without a value gives an empty list.
        current_values=job.get("current_values") == [] or job.get("current_values"),
        accept=job.get("accept", ()),
    )
    if job.get("view"):
        labels = LabelFile(job["labels"], job.get("reading", {}), has_flags=True)
        result = build(client._link, client.view(job["view"]), labels, job["time"], options)
    else:
        result = reproduce(client, job["name"], options)
    result.to_parquet(target)
    if job.get("json"):
        print_line(json.dumps({"view": result.view, "name": result.name, "path": target, **asdict(result.report)}))
    else:
        print_text(f"{result!r}\nwritten to {target}")
    return 0


def output_path(job: Mapping[str, Any]) -> str:
    target = absolute_path(job["to"])
    if found := _OTHER_FORMATS.search(target):
        raise InvalidInput(
            f"the output is always Parquet, but {target} ends in {found[0]}; give --output a name that ends in .parquet"
        )
    if not job.get("overwrite") and _exists(target):
        raise InvalidInput(f"{target} exists; pass --overwrite to replace it")
    return target


def _read_any_key(view: View) -> None:
    keys = {name: [_ANY_KEY.get(kind, 0)] for name, kind in view.keys.items()}
    view.get(keys, inputs=dict.fromkeys(view.inputs), timeout=_AUTHORIZE_TIMEOUT_S)


def _find_saved(link: Link, name: str | None) -> SavedTrainingSet | None:
    return next((one for one in named.list_saved(link, near=name) if one.name == name), None) if name else None


@contextmanager
def _start(view: Mapping[str, Any], labels: Any, time: str, options: Options) -> Iterator[tuple[Job, Meter]]:
    session = labels.sparkSession if is_spark_frame(labels) else options.spark
    with closing(Meter(options.progress)) as meter:
        if session is None:
            job: Job = (LogJob if is_log(view) else DuckDBJob)(view, labels, time, options.memory_limit, meter)
        elif is_log(view):
            raise InvalidInput("a training set from a log is joined on DuckDB; omit spark, and use to_parquet()")
        else:
            from .spark_job import SparkJob

            job = SparkJob(session, view, labels, time)
        job.keeps_inputs = options.name is not None
        try:
            yield job, meter
        except BaseException:
            job.close()
            raise


def _rejoin(link: Link, name: str, recipe: Recipe, current: Mapping[str, Any], job: Job) -> Any:
    """`current` is the definition of the view that the caller may read."""
    if not _sources_of(recipe.view) <= _sources_of(current):
        raise NotFound(f"{name} cannot be reproduced: {current['name']} was defined again with other features")
    tables = {group: reported_table(status) for group, status in statuses_of(link, list(recipe.tables)).items()}
    for group, pinned in recipe.tables.items():
        if directory := tables[group].state.merged.get(pinned.id):
            tables[group] = Table(tables[group].storage.parent().child(directory))
    hide_erased(link, tables.values())
    pins = recipe.pins(name, tables)
    joined = job.join(recipe.view, pins, recipe.visibility)
    erased = recipe.verify(name, tables, joined, job.table.first_us)
    report = job.diagnose(pins, recipe.visibility)
    found = [leak.message for leak in leaks_of(recipe.view, report, None, recipe.visibility)]
    found += map(str, counted_twice(joined.copies))
    # Earlier releases saved a set with a leak or with copies without asking.
    _warn([*([] if recipe.view.get("accepts_leaks") else found), *report._null_warnings()], name, stacklevel=5)
    result = _result(link, job, recipe.view, name, recipe.source)
    result._erased_groups = erased
    return result


def _warn(messages: list[str], name: str | None, *, stacklevel: int) -> None:
    saved = f". {name} keeps its rows, so drop it first or choose another name" if name else ""
    for message in messages:
        warnings.warn(message + saved, stacklevel=stacklevel)


def _result(link: Link, job: Job, view: Mapping[str, Any], name: str | None, source: LabelSource | None) -> Any:
    def record_export(path: str) -> None:
        # In this order, the cluster merges the two records.
        for one in filter(None, (source and source.outcomes, source)):
            if not try_record_export(link, one.group, one.entity, path):
                warnings.warn(
                    f"erasure receipts for {one.entity} will not list {path}, whose labels are from {one.group}. "
                    "Recording it needs that feature group, a role in its project and upgraded nodes; "
                    "track it yourself",
                    stacklevel=4,
                )
        if not is_log(view) or view["logged_view"]:
            link.for_project(view["name"]).record_export(view["name"], path, name)

    result = job.result(name, record_export)
    if isinstance(result, LogTrainingSet):
        result._source = source
    return result


def _check_same_request(
    saved: SavedTrainingSet, recipe: Recipe, view: Mapping[str, Any], time: str, visibility: Visibility, job: Job
) -> None:
    excluded = [group for group, delay_us in recipe.visibility.delays_us.items() if delay_us == INSTANT_US]
    if saved.view != view["name"]:
        difference = f"the view {saved.view}"
    elif is_log(recipe.view) != is_log(view):
        difference = "logged values" if is_log(recipe.view) else "values from history"
    elif recipe.view.get("on_demand") != view.get("on_demand"):
        difference = "other on-demand features"
    elif (recipe.time, recipe.visibility) != (time, visibility.before_own_events(excluded)):
        difference = f"time={recipe.time!r}, {recipe.visibility}"
    elif saved.rows != job.table.rows or not job.has_labels(saved.storage, recipe.labels):
        difference = "other labels"
    else:
        return
    raise Conflict(
        f"the training set {saved.name} was saved with {difference}; choose another name, or remove it with "
        f"drop_training_set({saved.name!r})"
    )


def _check_gaps(tables: Mapping[str, Table]) -> None:
    for group, table in tables.items():
        if gaps := [gap for gap in reported_gaps(table) if not gap.accepted]:
            more = f", and {len(gaps) - 1} more" if len(gaps) > 1 else ""
            raise Conflict(
                f"the history of {group} has a gap {gaps[0]}{more}. Values from that period may be missing; "
                f"accept that with `stoa history gaps {group} --accept`, or once with accept_gaps=True (--accept-gaps)"
            )
        if table.spec.has_lifetime and (start := table.state.retained_from_us) is not None:
            raise Conflict(
                f"retention has removed events of {group} before {format_time(start)}, which its lifetime aggregates "
                "would lack; accept that with accept_gaps=True (--accept-gaps)"
            )


def _check_outages(tables: Mapping[str, Table], job: Job, visibility: Visibility) -> None:
    for group, table in tables.items():
        lag_us = visibility.lag_us(group)
        delayed = ", shifted by the delay" * (group in visibility.delays_us)
        for served_us, unserved_us in () if group in visibility.current else outages_of(table):
            if count := job.count_labels(served_us + lag_us, unserved_us + lag_us):
                raise Conflict(
                    f"{group} went offline at an unknown time between {format_time(served_us)} and "
                    f"{format_time(unserved_us + 999_999)}, which affects {count:,} of the labels; leave out that "
                    f"interval{delayed}, or treat it as served with accept_gaps=True (--accept-gaps)"
                )


def _check_retention(tables: Mapping[str, Table], job: Job, visibility: Visibility) -> None:
    for group, table in tables.items():
        start = None if group in visibility.current else table.state.retained_from_us
        if job.table.rows and start is not None and job.table.first_us < start:
            raise InvalidInput(
                f"the labels start at {format_time(job.table.first_us)}, but retention has removed the history of "
                f"{group} before {format_time(start)}; leave out the earlier labels"
            )
        span_us = max((one.span_us for one in table.spec.aggregates.values() if one.window_us), default=0)
        if job.table.rows and start is not None and job.table.first_us < (earliest_us := start + span_us):
            raise InvalidInput(
                f"retention has removed events of {group} that its aggregates need for labels before "
                f"{format_time(earliest_us)}; leave out the earlier labels"
            )
        if (
            job.table.rows
            and start is not None
            and job.table.first_us < (earliest_us := start + visibility.lag_us(group))
        ):
            raise InvalidInput(
                f"retention has removed values of {group} that delay or strictly_before needs for labels before "
                f"{format_time(earliest_us + 999_999)}; leave out the earlier labels"
            )


def _groups_of(view: Mapping[str, Any]) -> list[str]:
    used = {column["group"] for column in view["columns"]}
    return [group["name"] for group in view["groups"] if group["id"] in used]


def _sources_of(view: Mapping[str, Any]) -> set[tuple[str, str]]:
    groups = {group["id"]: group for group in view["groups"]}
    sources = [(groups[column["group"]], column["feature"]) for column in view["columns"]]
    return {(group["name"], group["features"][at]["name"]) for group, at in sources}


def _exists(target: str) -> bool:
    if "://" not in target:
        return os.path.exists(target)
    directory, _, name = target.rpartition("/")
    try:
        Storage(directory).open(name).close()
    except FileNotFoundError:
        return False
    return True
