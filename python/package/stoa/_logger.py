"""Logs the answers of a view in the background."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
import weakref
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import numpy as np

from . import _native
from ._answer import Answer
from ._buffer import close_at_exit, forget_closed
from ._columns import columns_of, common_index, flattened, is_single, repeatable
from ._greenlets import blocking
from ._inputs import input_values, row_values
from ._keys import key_type
from ._link import Handle
from ._terminal import escape_line
from ._unavailable import UnavailableAnswer
from ._values import STRING_KEY, is_a, to_python, typed
from .errors import InvalidInput, StoaError

_SECONDS_MAX = 60
_BY_POSITION = "pass an array in the order of the answer's rows"
_WARNING_PAUSE_S = 60
# A forked process keeps this many requests while it connects.
_WAITING_MAX = 1000
_CONNECT_PAUSE_S = 1.0


@dataclass(frozen=True)
class LogCounts:
    """What has become of the rows that this process has passed to a `Logger`."""

    logged: int
    """The rows that are written or still buffered."""
    dropped: int
    """The rows that were given up, because the buffer was full or the cluster did not take them."""
    skipped: int
    """The rows of requests outside the sample, or while the view had no `logging`."""
    error: str | None
    """Why rows were last dropped."""


@dataclass(slots=True)
class _Entry:
    answer: Answer
    request: tuple[str, str | None]
    predictions: Mapping[str | None, Any]
    """By name. None stands for the first prediction column."""
    is_frame: bool
    keys: Mapping[str, Any]
    shown: list[int] | None

    def rows(self) -> int:
        return len(self.answer if self.shown is None else self.shown)


class Logger:
    """A logger from `View.logger`. Thread-safe; a forked process starts with an empty buffer.

    `log` never waits for the cluster. Rows that do not fit in the buffer, or that the cluster does not take, are
    dropped, counted in `counts`, and reported to the `stoa` logger.
    """

    def __init__(self, view: Handle[_native.View], max_bytes: int, timeout: float) -> None:
        if not (0 < timeout <= _SECONDS_MAX and max_bytes > 0):
            raise InvalidInput(
                f"got {timeout=} and {max_bytes=}; expected a positive timeout of up to {_SECONDS_MAX} seconds, and a "
                "positive max_bytes"
            )
        self._view, self._options = view, (max_bytes, timeout)
        self._sender = _Sender(view, self._options)
        self._sender.connect()
        self._adopt(self._sender)

    @property
    def counts(self) -> LogCounts:
        """The counts so far."""
        return self._own_sender().counts()

    def log(
        self,
        answer: Answer,
        request_id: str | int | UUID,
        predictions: Any = None,
        *,
        shown: Iterable[int] | None = None,
        model: str | None = None,
        keys: Mapping[str, Any] | None = None,
    ) -> bool:
        """Logs an answer of the view. Returns whether it was buffered, and raises only for invalid arguments.

        request_id: decides whether the request is in the sample, and joins it with outcomes. It is stored as text.
        predictions: one value for each row of the answer. They go to the first prediction column; for
            others, pass a dict or a frame.
        shown: the numbers of the rows to log, in the order in which they were shown. Default: all.
        model: the name of the model.
        keys: a value or None for each key column of the `entities` in the view's `logging`.
        """
        if not isinstance(answer, Answer) or answer._name != self._view.name:
            raise InvalidInput(f"expected an answer of {self._view.name}.get()")
        if type(request_id) is not str:
            request_id = _request_text(request_id)
        if not (isinstance(model, str | None) and isinstance(keys, Mapping | None)):
            raise InvalidInput("model must be a string, and keys a dict")
        named = None if predictions is None else columns_of(predictions := repeatable(predictions))
        columns: dict[str | None, Any] = {} if predictions is None else {None: predictions}
        if named is not None:
            columns = dict(named)
        _check_pairing(answer, columns, shown)
        is_frame = named is not None and not isinstance(predictions, Mapping)
        numbers = None if shown is None else _numbers(shown)
        entry = _Entry(answer, (request_id, model), columns, is_frame, keys or {}, numbers)
        return self._own_sender().add(entry)

    def flush(self) -> LogCounts:
        """Waits until the rows so far are durable or dropped."""
        return self._own_sender().flush()

    def close(self) -> None:
        """Flushes, and closes the logger's connection."""
        if self._sender.process == os.getpid():
            self._sender.close()

    async def flush_async(self) -> LogCounts:
        """The asyncio version of `flush`. `log` needs none."""
        return await asyncio.to_thread(self.flush)

    def __enter__(self) -> Logger:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Logger:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.close)

    def __repr__(self) -> str:
        return f"<stoa.Logger of {self._view.name}>"

    def _adopt(self, sender: _Sender) -> None:
        self._senders = {**getattr(self, "_senders", {}), sender.process: sender}
        close_at_exit(sender)
        weakref.finalize(self, sender.close_in_background).atexit = False

    def _own_sender(self) -> _Sender:
        if self._sender.process != os.getpid():
            new = _Sender(self._view, self._options)
            self._sender = self._senders.setdefault(new.process, new)
            if self._sender is new:
                self._adopt(new)
                threading.Thread(target=new.keep_connecting, name="stoa logger", daemon=True).start()
        return self._sender


class _Sender:
    """The native logger of one process. It has its own connection, so that sending never runs inside a read."""

    def __init__(self, view: Handle[_native.View], options: tuple[int, float]) -> None:
        self.link, self.name, self.process = view._link, view.name, os.getpid()
        self._own_link, self._options = view._link.another(), options
        self._native: _native.Logger | None = None
        self._lock, self._is_ready = threading.RLock(), threading.Event()
        self._waiting: list[_Entry] = []
        self._is_closed = False
        # What the native logger does not count, or no longer does.
        self._counts = LogCounts(0, 0, 0, None)
        self._reported, self._next_warning = 0, 0.0

    def connect(self) -> None:
        view = blocking(self._own_link.connection().view, self.name)
        native = blocking(_native.Logger, view, *self._options)
        with self._lock:
            for entry in self._waiting:
                try:
                    _log(native, entry)
                except Exception as error:
                    self._drop(entry.rows(), str(error))
            self._native, self._waiting = None if self._is_closed else native, []
        self._is_ready.set()

    def keep_connecting(self) -> None:
        while not (self._is_closed or self._is_ready.is_set()):
            try:
                self.connect()
            except StoaError as error:
                self._drop_waiting(str(error))
                time.sleep(_CONNECT_PAUSE_S)

    def add(self, entry: _Entry) -> bool:
        if time.monotonic() >= self._next_warning:
            self._warn_of_drops()
        if isinstance(entry.answer, UnavailableAnswer):
            return self._drop(entry.rows(), "the view was not open yet")
        if (native := self._native) is None:
            with self._lock:
                if self._is_closed:
                    return self._drop(entry.rows(), "the logger is closed")
                if (native := self._native) is None:
                    return self._keep(entry)
        return _log(native, entry)

    def counts(self) -> LogCounts:
        own, native = self._counts, self._native
        logged, dropped, skipped, error = (
            native.counts() if native else (sum(map(_Entry.rows, self._waiting)), 0, 0, None)
        )
        return LogCounts(own.logged + logged, own.dropped + dropped, own.skipped + skipped, error or own.error)

    def flush(self, run: Any = blocking) -> LogCounts:
        if self._waiting and not self._is_ready.wait(self._options[1]):
            self._drop_waiting("this process has not reconnected to the cluster")
        if native := self._native:
            run(native.flush)
        return self.counts()

    def close(self, run: Any = blocking) -> None:
        self.flush(run)
        with self._lock:
            self._counts, self._native, self._is_closed = self.counts(), None, True
        self._own_link.close()
        self._warn_of_drops()
        forget_closed(self)

    def close_and_log(self) -> None:
        # No thread can start while the interpreter exits.
        if self.process == os.getpid():
            self.close(lambda call: call())

    def close_in_background(self) -> None:
        """For a logger that was not closed. If no thread can start, the exit hook closes it."""
        if not self._is_closed:
            with suppress(RuntimeError):
                threading.Thread(target=self.close_and_log, name="stoa logger", daemon=True).start()

    def _keep(self, entry: _Entry) -> bool:
        if len(self._waiting) >= _WAITING_MAX:
            return self._drop(entry.rows(), "this process is still connecting")
        # The caller may reuse its arrays.
        entry.predictions = {name: _copy(values) for name, values in entry.predictions.items()}
        entry.keys = dict(entry.keys)
        self._waiting.append(entry)
        return True

    def _drop(self, rows: int, why: str) -> bool:
        with self._lock:
            own = self._counts
            self._counts = LogCounts(own.logged, own.dropped + rows, own.skipped, why)
        return False

    def _drop_waiting(self, why: str) -> None:
        with self._lock:
            if self._waiting:
                self._drop(sum(map(_Entry.rows, self._waiting)), why)
                self._waiting = []

    def _warn_of_drops(self) -> None:
        counts = self.counts()
        self._next_warning = time.monotonic() + (_WARNING_PAUSE_S if counts.dropped > self._reported else 1)
        if counts.dropped > self._reported:
            rows, self._reported = counts.dropped - self._reported, counts.dropped
            logging.getLogger("stoa").warning(
                "%s: dropped %d logged rows: %s", self.name, rows, escape_line(counts.error or "")
            )


def _check_pairing(answer: Answer, columns: Mapping[str | None, Any], shown: Any) -> None:
    """Refuses arguments that would put a prediction on the wrong row."""
    predictions = columns.values()
    own, keys = common_index(predictions), answer._key_index
    if keys is None and own is not None and any(name and name not in columns for name in own.names):
        raise InvalidInput(f"the predictions have a named index, but the keys had none; {_BY_POSITION}")
    # Predictions that were computed from `to_pandas()` have its index, which may be the row numbers.
    is_numbered = answer._index is None and own is not None and _are_row_numbers(own)
    if is_numbered and (keys is None or not _are_row_numbers(keys)):
        if not own.is_monotonic_increasing:
            raise InvalidInput(f"the index of the predictions is not in row order; {_BY_POSITION}")
        return
    index = common_index(predictions, keys)
    if index is not None and is_a(shown, "pandas", "Index") and not np.array_equal(index, np.arange(len(index))):
        raise InvalidInput("shown takes row numbers, not index labels; pass keys.index.get_indexer(labels)")


def _are_row_numbers(index: Any) -> bool:
    """Whether the labels are the numbers of the rows, in any order."""
    return index.dtype.kind in "iu" and np.array_equal(np.sort(index), np.arange(len(index)))


def _log(native: _native.Logger, entry: _Entry) -> bool:
    columns = []
    for name, values in entry.predictions.items():
        if name is None:
            name = declared[0][0] if (declared := native.predictions()) else "prediction"
        elif entry.is_frame and name not in (known := dict(native.predictions())):
            raise InvalidInput(f"the log has no prediction {name}; it has {', '.join(known)}")
        kind = native.type_of(name)
        columns.append((name, _column(name, kind, values, len(entry.answer)) if kind else []))
    keys = [(name, input_values(name, key_type(native.type_of(name) or ""), [key])) for name, key in entry.keys.items()]
    return native.log(entry.answer._found, entry.request, columns, keys, entry.shown)


def _column(name: str, kind: str, given: Any, rows: int) -> Any:
    """A Float64 array, or a list of the values that the extension takes."""
    values = flattened(given, kind)
    if getattr(values, "ndim", 1) > 1 + ("Array" in kind) and kind != "Json":
        raise InvalidInput(f"prediction {name} has the shape {values.shape}; pass one value for each row")
    if type(values) is np.ndarray and kind == "Float64" and values.dtype.kind in "fiub":
        column: Any = values.astype(np.float64, copy=False).reshape(-1)
    else:
        column = input_values(name, kind, row_values(values, kind))
    if len(column) == 1 != rows and "Array" not in kind and not is_single(given):
        raise InvalidInput(f"prediction {name} has 1 value for {rows} rows; for the same in all, pass a scalar")
    return column


def _copy(values: Any) -> Any:
    return values.copy() if isinstance(values, np.ndarray | list) else to_python(values)


def _request_text(request_id: object) -> str:
    if not isinstance(text := typed(request_id, STRING_KEY), str):
        raise InvalidInput(f"the request ID is {request_id!r:.60}; expected a string, an integer or a UUID")
    return str(text)


def _numbers(shown: Iterable[int]) -> list[int]:
    given = to_python(shown)
    numbers: list[Any] = list(map(to_python, given)) if isinstance(given, Iterable) else [None]
    if not all(type(number) is int and 0 <= number < 1 << 31 for number in numbers):
        raise InvalidInput("shown must list row numbers from 0; for a mask, pass numpy.flatnonzero(mask)")
    return numbers
