"""An open feature view: online reads, training and scoring sets, and the comparison of history with serving."""

import asyncio
import os
from collections.abc import Iterable, Mapping
from concurrent import futures
from contextlib import suppress
from datetime import datetime, timedelta
from time import monotonic
from typing import TYPE_CHECKING, Any, Unpack
from weakref import WeakValueDictionary

from . import _greenlets, _native
from ._answer import Answer
from ._columns import index_of
from ._consequences import Accept
from ._file_options import FileOptions, labels_with
from ._imports import importing
from ._inputs import request_inputs
from ._keys import indexed_keys
from ._link import Handle
from ._log import Log
from ._logger import Logger
from ._progress import Progress
from ._unavailable import UnavailableAnswer
from ._values import microseconds
from .errors import InvalidInput, NotFound, Unavailable, _from_code, _from_message

if TYPE_CHECKING:
    from .definitions import FeatureView
    from .encoders import Encoder
    from .offline._scoring.scoring_set import ScoringSet
    from .offline._training.compare import Comparison
    from .offline._training.time_option import Time
    from .offline._training.training_set import TrainingSet

# The types that a feature can have had before it was widened.
_NARROWER = {"Int16": ["Int8"], "Int32": ["Int8", "Int16"], "Int64": ["Int8", "Int16", "Int32"], "Float64": ["Float32"]}
_TIMEOUT_S_MAX = 60
# The extension refuses a timeout of zero.
_TIMEOUT_S_MIN = 0.001


class View(Handle[_native.View]):
    """A feature view opened for reading. `keys` and `features` map names to types, in order.

    If the view is dropped and defined again with the same keys and features, reads follow the new definition. With
    other keys or features they raise `NotFound`: open the view again.

    If the view is or becomes deprecated, its client issues one `FutureWarning`.
    """

    @property
    def inputs(self) -> dict[str, str]:
        """The names and types of the request inputs that the view's on-demand features need."""
        return dict(self._open().inputs())

    @property
    def log(self) -> Log:
        """The view's logged requests, for training sets, skew and drift."""
        return Log(self._link, self.name)

    def get(
        self,
        keys: Any,
        *,
        inputs: Any = None,
        now: datetime | None = None,
        timeout: float = 5.0,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Answer:
        """Reads one row per key, in input order. Releases the GIL while waiting.

        keys: a dict of columns, in which a single value applies to all rows; a list of values, tuples or dicts; a
            pandas, polars or Arrow frame. Non-key columns are ignored. A null key (None, NaN, NA or NaT) gives
            `not_found` for the feature groups that need it.
        inputs: the request inputs of on-demand features, as a frame or a dict of columns or single values.
        now: the value of `now()` in on-demand features. Default: this machine's clock.
        timeout: seconds per 4,096 rows, up to 60. It includes reconnecting after a fork or unpickling.
        max_age: how many seconds a replica may be behind before its values are `stale`; 0 is linearizable.
        partial: give values that time out the status `unavailable` instead of raising `Unavailable`.
        """
        if (native := self._link.process_state().opened.get(self)) is None:
            deadline, opening = _deadline(timeout), self._start_opening()
            futures.wait([opening], timeout)
            if cause := _why_not_open(opening, timeout):
                return self._unavailable(keys, cause, partial)
            native, timeout = opening.result(), _time_left(deadline)
        if deprecation := native.deprecation():
            self._link.warn_deprecated(deprecation)
        lists, index = native.ready_keys(keys), None
        if lists is None:
            lists, index = indexed_keys(keys, self.keys)
        request = None if inputs is None and now is None else self._request(inputs, index, now)
        freshness = self._link.freshness(max_age)
        if (hub := _greenlets.current_hub()) is None:
            found = native.get(lists, timeout, freshness, request)
        else:
            found = _greenlets.read(hub, native, lists, timeout, freshness, request)
        return Answer(self.name, found if partial else self._require_complete(found), index_of(keys), index)

    async def get_async(
        self,
        keys: Any,
        *,
        inputs: Any = None,
        now: datetime | None = None,
        timeout: float = 5.0,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Answer:
        """The asyncio version of `get`. Cancelling it aborts the read."""
        if (native := self._link.process_state().opened.get(self)) is None:
            deadline, opening = _deadline(timeout), self._start_opening()
            with suppress(asyncio.TimeoutError, Unavailable):
                await asyncio.wait_for(asyncio.wrap_future(opening), timeout)
            if cause := _why_not_open(opening, timeout):
                return self._unavailable(keys, cause, partial)
            native, timeout = opening.result(), _time_left(deadline)
        if deprecation := native.deprecation():
            self._link.warn_deprecated(deprecation)
        loop = asyncio.get_running_loop()
        reads = _reads.get(id(loop)) or _reads.setdefault(id(loop), _Reads(loop))
        lists, index = indexed_keys(keys, self.keys)
        request = None if inputs is None and now is None else self._request(inputs, index, now)
        number = native.begin(lists, timeout, self._link.freshness(max_age), reads.completions, request)
        found = await reads.wait(number)
        return Answer(self.name, found if partial else self._require_complete(found), index_of(keys), index)

    def logger(self, *, max_bytes: int = 32 << 20, timeout: float = 30.0) -> Logger:
        """Returns a logger for this view's answers. The view needs `logging`. This connects, so reuse the result.

        max_bytes: requests are dropped while the unacknowledged rows have this size.
        timeout: the seconds for which a write is retried before its rows are dropped, up to 60.
        """
        return Logger(self, max_bytes, timeout)

    def training_set(
        self,
        labels: Any,
        time: str,
        *,
        as_served: bool = False,
        strictly_before: bool = False,
        delay: timedelta | str | Mapping[Any, timedelta | str] | None = None,
        current_values: bool | Iterable[Any] = False,
        name: str | None = None,
        accept: Accept = (),
        accept_gaps: bool = False,
        wait: bool = True,
        memory_limit: int | str | None = None,
        progress: Progress = True,
        **file_options: "Unpack[FileOptions]",
    ) -> "TrainingSet | Any":
        """Joins each label with the values that the features had at its time. Requires the `offline` extra.

        labels: a pandas, polars or Arrow frame, a dict of columns, a list of dicts, or a Parquet or CSV path, with the
            view's keys and inputs and a time column. Given a Spark DataFrame, the join runs on Spark and returns one.
            The result of `Group.history.read` also works.
        time: the name of the time column. Times without a zone are UTC.
        as_served: use only the values that had arrived by then, as an online read would have.
        strictly_before: leave out events at exactly a label's time, such as the label's own row. Feature groups with
            aggregates always do, except as served.
        delay: use events only after this pipeline latency, such as "5m". A dict sets it by feature group, with "*" for
            all others. Windows and TTLs are still measured from the label's time.
        current_values: give all labels the current values of the feature groups without an event time, or of the
            listed ones.
        name: save the set, so that `Client.training_set` and a repeated call return the same rows.
        accept: "label-leak" or "count-twice". Otherwise a detected leak or copy of an event raises `Unaccepted`.
        accept_gaps: continue although a history has open gaps.
        wait: first wait until the archiver has every acknowledged write.
        memory_limit: for DuckDB, in bytes or as in "8GiB". Default: 4 GiB, or half of the machine's memory if less.
        progress: False, or a function of (phase, rows, total) in place of the progress bar.
        file_options: `map`, `unit`, `dates`, `decimal`, `delimiter` and `encoding` for a path, as in `Group.write`.
        """
        with importing:
            from .offline._training import build as training

        options = training.Options(
            as_served,
            name,
            accept_gaps,
            wait,
            memory_limit,
            progress,
            strictly_before=strictly_before,
            delay=delay,
            current_values=current_values,
            accept=accept,
        )
        return training.build(self._link, self, labels_with(labels, file_options), time, options)

    def scoring_set(
        self,
        at: "Time" = None,
        *,
        other_keys: Any = None,
        inputs: Any = None,
        keys_from: Any = None,
        as_served: bool = False,
        strictly_before: bool = False,
        delay: timedelta | str | Mapping[Any, timedelta | str] | None = None,
        current_values: bool | Iterable[Any] = False,
        accept: Accept = (),
        accept_gaps: bool = False,
        wait: bool = True,
        memory_limit: int | str | None = None,
        progress: Progress = True,
        spark: Any = None,
    ) -> "ScoringSet | Any":
        """Returns the features of all keys that have a row at a time, from history. Requires the `offline` extra.

        at: a datetime, date or text (UTC unless it has a zone), or an age such as "1d ago". Default: now.
        other_keys: the keys that are not to be listed, as a frame or a dict of columns or single values. Each of its
            rows is combined with every listed key.
        inputs: the request inputs of on-demand features: single values, or one for each row of `other_keys`.
        keys_from: the feature groups whose keys are listed. Default: all that are read by exactly those keys.
        spark: a session to run on. The result is then a DataFrame.

        The other options are those of `training_set`, which gives the same values to labels at that time.
        """
        with importing:
            from .offline._scoring import build as scoring
            from .offline._training.build import Options

        options = Options(
            as_served=as_served,
            accept=accept,
            accept_gaps=accept_gaps,
            wait=wait,
            memory_limit=memory_limit,
            progress=progress,
            spark=spark,
            strictly_before=strictly_before,
            delay=delay,
            current_values=current_values,
        )
        return scoring.build(self._link, self, scoring.Request(at, other_keys, inputs, keys_from), options)

    def fit(
        self,
        training: "TrainingSet | Any",
        encoders: "Iterable[Encoder]",
        *,
        rows: Any = None,
        version: int | None = None,
    ) -> "FeatureView":
        """Fits encoders, and returns the definition of a version of this view that applies them. It changes nothing.

        training: a named training set of this view, from DuckDB or Spark.
        encoders: from `stoa.encoders`. The new version returns their results instead of the features that they encode.
        rows: the part to fit on, as one boolean per label, or a condition on Spark. Default: all.
        version: the new version. Default: the one after this view's.
        """
        with importing:
            from .offline._fitting.fit import fit

        return fit(self, training, encoders, rows, version)

    def compare(self, *, keys: int = 1000, progress: Progress = True) -> "Comparison":
        """Recomputes a sample of `keys` keys per feature group from history, and explains each difference."""
        with importing:
            from .offline._training.compare import compare

        return compare(self, keys, progress)

    def _request(self, inputs: Any, index: Any, now: datetime | None) -> "_native.Inputs":
        if not isinstance(now, datetime | None):
            raise InvalidInput(f"now is {now!r}; expected a datetime")
        return request_inputs(inputs, self.inputs, index), None if now is None else microseconds(now)

    def _adopt(self, keys: dict[str, str], features: dict[str, str]) -> None:
        # A forked or unpickled view is opened by name, and must not give its model other columns.
        if not self.features:
            self._expected = features
        is_same = (list(keys.items()), list(features)) == (list(self.keys.items()), list(self.features)) and all(
            self._expected[name] in (kind, *_NARROWER.get(kind, ())) for name, kind in features.items()
        )
        if self.features and not is_same:
            message = f"view {self.name} was redefined with different keys or columns; open it again"
            raise _from_code(message, "NotFound", NotFound)
        super()._adopt(keys, features)

    def _unavailable(self, keys: Any, cause: str, partial: bool) -> Answer:
        lists, index = indexed_keys(keys, self.keys)
        answer = UnavailableAnswer(self.name, self.features, len(lists[0]), cause, index_of(keys), index)
        if not partial:
            self._require_complete(answer._found)
        return answer

    def _require_complete(self, found: _native.Answer) -> _native.Answer:
        if why := found.failure():
            raise _from_message(f"reading {self.name}: {why}; partial=True returns partial results", Unavailable)
        return found


def _deadline(timeout: float) -> float:
    if not 0 < timeout <= _TIMEOUT_S_MAX:
        raise InvalidInput(
            f"timeout is {timeout}; a read's deadline must be above 0 and at most {_TIMEOUT_S_MAX} seconds"
        )
    return monotonic() + timeout


def _time_left(deadline: float) -> float:
    return max(deadline - monotonic(), _TIMEOUT_S_MIN)


def _why_not_open(opening: "futures.Future[_native.View]", timeout: float) -> str | None:
    """None also for errors that a retry would not fix."""
    if not opening.done():
        return f"this process has not reconnected to the cluster within {timeout} s"
    return str(error) if isinstance(error := opening.exception(), Unavailable) else None


class _Reads:
    """The pending reads of one event loop. The loop keeps this object alive until it is closed."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.completions = _native.CompletionQueue()
        self._loop = loop
        self._process = os.getpid()
        self._waiting: dict[int, asyncio.Future[_native.Answer | Exception]] = {}
        loop.add_reader(self.completions.fileno(), self._deliver)

    async def wait(self, number: int) -> _native.Answer:
        self._waiting[number] = self._loop.create_future()
        try:
            outcome = await self._waiting[number]
        finally:
            # A forked child gets here when it collects the coroutines of its parent.
            if self._waiting.pop(number, None) and self._process == os.getpid():
                self.completions.cancel(number)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _deliver(self) -> None:
        for number, outcome in self.completions.take():
            if (future := self._waiting.pop(number, None)) and not future.done():
                future.set_result(outcome)


_reads: WeakValueDictionary[int, _Reads] = WeakValueDictionary()
