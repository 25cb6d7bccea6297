"""Selects rows of a view's log. protocol/src/options/logging.rs defines its columns."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from itertools import chain
from operator import methodcaller

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ..._client import _open_group
from ..._group import Group
from ..._link import Link
from ..._progress import Progress
from ..._view import View
from ...errors import InvalidInput, NotFound
from .. import _history_read
from .._tables.schema import TIME as TIME_TYPE
from .._training import build
from .._training.history_labels import LabelSource
from .._training.history_rows import HistoryRows
from .._training.log_training_set import LogTrainingSet, OutcomeReport, log_definition
from .._training.spooled_rows import SpooledRows
from .._training.time_option import Time, parse_time

REQUEST_ID, POSITION, TIME = "request_id", "log_position", "log_time"
MODEL, NOW, STATUSES = "log_model", "log_now", "log_statuses"
IDENTITY = [REQUEST_ID, POSITION, TIME]

_ENTITY = "stoa_log_row"
_STATUSES = {"n": "not_found", "e": "expired", "s": "stale", "u": "unavailable"}
_DAY_US = 86_400 * 10**6


@dataclass(frozen=True)
class Options:
    """See `Log`."""

    start: Time = None
    end: Time = None
    model: str | None = None
    accept_gaps: bool = False
    wait: bool = True
    memory_limit: int | str | None = None
    progress: Progress = True
    span_us: int | None = None
    """The length of the period if there is no `start`. Default: all that is retained."""

    @staticmethod
    def recent(start: Time, end: Time, model: str | None, progress: Progress = True) -> Options:
        """For samples, which a gap only makes smaller."""
        return Options(start, end, model, accept_gaps=True, progress=progress, span_us=_DAY_US)


class LoggedRows:
    """The rows of one period and model. `view` is None if the view was dropped."""

    def __init__(self, link: Link, name: str, options: Options) -> None:
        if not isinstance(options.model, str | None):
            raise InvalidInput(f"model is {options.model!r:.60}; expected the name that was logged")
        self.link, self.name, self.options = link, name, options
        self.group = _open_log(link, name)
        self.now_us = self.group._open().now_us()
        self.view: View | None = None
        with suppress(NotFound):
            self.view = View(link, name, methodcaller("view", name))

    @cached_property
    def keys(self) -> dict[str, str]:
        """The names and types of the columns with keys: the view's, and those of the `entities` of its logging."""
        marked = {name for alias, name in self.group._open().aliased_features() if "/" in alias}
        if self.view:
            marked = (marked | set(self.view.keys)) - set(self.view.features)
        return {name: kind for name, kind in self.group.features.items() if name in marked}

    @property
    def added_keys(self) -> list[str]:
        """Those of `keys` that only the logging has."""
        return [name for name in self.keys if not self.view or name not in self.view.keys]

    @property
    def features(self) -> list[str]:
        """The logged features that the view returns, in its order."""
        return [name for name in self.require_view().features if name in self.group.features]

    def require_view(self) -> View:
        if self.view is None:
            raise NotFound(f"this needs the view {self.name}, which was dropped; its log can still be read")
        return self.view

    def read(self, columns: Sequence[str] | None) -> HistoryRows:
        options, start = self.options, self.options.start
        if start is None and options.span_us:
            end_us = self.now_us if options.end is None else parse_time("end", options.end, self.now_us)
            start = pa.scalar(end_us - options.span_us, TIME_TYPE).as_py()
        wanted = self._names(columns)
        names = wanted if options.model is None else [*wanted, MODEL]
        reading = _history_read.Options(names, {}, options.accept_gaps, options.wait, options.memory_limit)
        reading = replace(reading, progress=options.progress, skips_removed=options.start is None)
        rows: HistoryRows = _history_read.read(self.group, start, options.end, reading)
        if options.model is None:
            return rows
        kept = [name for name in rows.schema.names if name != MODEL or name in wanted]
        return _derived(
            rows, (part.filter(pc.equal(part[MODEL], options.model)).select(kept) for part in rows._parts())
        )

    def with_statuses(self, columns: Sequence[str] | None) -> HistoryRows:
        """Like `read`, with NAME.status after each feature in place of the encoded statuses."""
        rows = self.read([*self._names(columns), STATUSES])
        # Without the view, keys and predictions cannot be told from features.
        features = set(self.features if self.view else self.group.features) - {*self.keys, MODEL, NOW}

        def decode(part: pa.Table) -> pa.Table:
            decoded = {}
            for name in (name for name in part.column_names if name != STATUSES):
                decoded[name] = part[name]
                if name in features:
                    decoded[f"{name}.status"] = self.statuses(part, name)
            return pa.table(decoded)

        return _derived(rows, map(decode, rows._parts()))

    def statuses(self, rows: pa.Table, name: str) -> pa.ChunkedArray:
        """The statuses of a feature, from rows that have it and the encoded statuses."""
        at = self._positions[name]
        found = pc.index_in(pc.utf8_slice_codeunits(rows[STATUSES], at, at + 1), pa.array(list(_STATUSES)))
        return pc.coalesce(
            pc.take(list(_STATUSES.values()), found), pc.if_else(rows[name].is_null(), "null", "present")
        )

    @property
    def no_rows_message(self) -> str:
        return f"no logged row of {self.name} is in this period; check start (--start) and model (--model)"

    def sample(self, count: int) -> tuple[LogTrainingSet, int]:
        """Up to `count` random rows, and the number of all. Only the values of those rows are read."""
        rows = self.read([])
        chosen = np.sort(np.random.default_rng().choice(len(rows), min(count, len(rows)), replace=False))

        def parts() -> Iterator[pa.Table]:
            first = 0
            for part in rows._parts():
                start, end = np.searchsorted(chosen, [first, first + len(part)])
                yield part.take(chosen[start:end] - first)
                first += len(part)

        return self.join(SpooledRows(rows.schema, parts())), len(rows)

    def join(
        self,
        labels: SpooledRows,
        name: str | None = None,
        outcomes: LabelSource | None = None,
        report: OutcomeReport | None = None,
    ) -> LogTrainingSet:
        """Adds the logged columns to labels that start with `IDENTITY`. `outcomes` is the source of the others."""
        view = self.view._open().definition() if self.view else None
        definition = log_definition(self.name, self.group._reopen().definition(), view, self.added_keys)
        # A recipe saves the definition, in which earlier releases ignore unknown fields.
        definition["outcomes"] = report and asdict(report)
        source = LabelSource(self.group.name, _ENTITY, [*self.keys, *(outcomes.keys if outcomes else ())], outcomes)
        options = build.Options(name=name, memory_limit=self.options.memory_limit, progress=self.options.progress)
        joined: LogTrainingSet = build.build_from_log(self.link, self.group, definition, labels, source, options)
        return joined

    @cached_property
    def _positions(self) -> dict[str, int]:
        return {one["name"]: at for at, one in enumerate(self.group._open().definition()["features"])}

    def _names(self, columns: Sequence[str] | None) -> list[str]:
        return list(self.group.features if columns is None else [columns] if isinstance(columns, str) else columns)


def _open_log(link: Link, view: str) -> Group:
    base, at, version = view.partition("@")
    name = f"{base}_log{at}{version}"
    with suppress(NotFound):
        if (group := Group(link, name, partial(_open_group, name)))._open().entity() == _ENTITY:
            return group
    raise NotFound(f"{view} has no log; set `logging: true` on the view, and log its answers")


def _derived(rows: HistoryRows, parts: Iterable[pa.Table]) -> HistoryRows:
    """Some rows or other columns of a result. Their exports are recorded like its own."""
    parts = iter(parts)
    first = next(parts)
    derived = HistoryRows(first.schema, chain([first], parts), rows.report, rows._on_export)
    if len(derived) != len(rows):
        derived.report = replace(rows.report, rows=len(derived), corrected=0, unwritten={})
    return derived
