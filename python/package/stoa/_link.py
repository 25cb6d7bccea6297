"""The connection behind a client. Each process opens its own on first use."""

import math
import os
import threading
import time
import warnings
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from html import escape
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from . import _native
from ._greenlets import blocking
from ._settings import Settings
from ._terminal import escape_line
from .errors import InvalidInput, NotFound, StoaError

# For this long after a write, reads lower their staleness bound to include it. Healthy replicas lag by only
# milliseconds.
_OWN_WRITES_S = 10.0


class _ProcessState:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.connection: _native.Connection | None = None
        # The native objects are kept here and not in their handles, so that closing a client frees its sockets even if
        # the application still has a view.
        self.opened: WeakKeyDictionary[object, Any] = WeakKeyDictionary()
        self.opening: dict[object, Future[Any]] = {}


class Link:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.is_closed = False
        self._written = -math.inf
        self._written_to: dict[str, float] = {}
        self._processes: dict[int, _ProcessState] = {}
        self._deprecations: set[str] = set()
        self._others: WeakSet[Link] = WeakSet()

    def __reduce__(self) -> tuple[Any, ...]:
        return Link, (self.settings,)

    def process_state(self) -> _ProcessState:
        if self.is_closed:
            raise StoaError("the client is closed")
        process = os.getpid()
        return self._processes.get(process) or self._processes.setdefault(process, _ProcessState())

    def connection(self) -> _native.Connection:
        process_state = self.process_state()
        with process_state.lock:
            process_state.connection = process_state.connection or blocking(_native.Connection, self.settings)
            return process_state.connection

    def for_project(self, name: str) -> _native.Connection:
        """The connection to the cluster that has a project, or the project of `project/name`."""
        return blocking(self.connection().for_project, name)

    def set_token(self, token: str) -> None:
        self.settings = replace(self.settings, token=token, api_key=None)
        self.connection().set_token(token)
        for other in list(self._others):
            other.settings = self.settings
            if (state := other._processes.get(os.getpid())) and state.connection:
                state.connection.set_token(token)

    def another(self) -> Link:
        """A link with a connection of its own, which gets this one's later tokens too."""
        self._others.add(other := Link(self.settings))
        return other

    def warn_deprecated(self, message: str | None) -> None:
        """Warns the caller of the calling function, once per message. A `DeprecationWarning` would be hidden."""
        if message and message not in self._deprecations:
            self._deprecations.add(message)
            warnings.warn(escape_line(message), FutureWarning, stacklevel=3)

    def note_write(self, group: str = "") -> None:
        """Without a feature group's full name, the write may have changed any project."""
        self._written_to[group.rpartition("/")[0]] = self._written = time.monotonic()

    def freshness(self, max_age: float | None) -> tuple[float | None, bool | list[str]]:
        """The staleness bound of a read, and whether it was lowered to include this client's last write.

        A list has the projects that were written to, if only they need the bound.
        """
        since = time.monotonic() - self._written
        if since > _OWN_WRITES_S or (max_age is not None and max_age < since):
            return max_age, False
        written = [project for project, at in self._written_to.copy().items() if self._written - at <= _OWN_WRITES_S]
        return since, written if max_age is None and written and "" not in written else True

    def close(self) -> None:
        self.is_closed = True
        self._processes.clear()


class Handle[Native: (_native.View, _native.Group)]:
    """A feature view or feature group. `keys` and `features` map names to types, in order."""

    def __init__(self, link: Link, name: str, opener: Callable[[_native.Connection], Native]) -> None:
        self._link = link
        self._opener: Callable[[_native.Connection], Native] = opener
        self.name = name
        self.keys: dict[str, str] = {}
        self.features: dict[str, str] = {}
        self._open()

    def __repr__(self) -> str:
        keys = ", ".join(f"{name} {kind}" for name, kind in self.keys.items())
        return f"<stoa.{type(self).__name__} {self.name}: {len(self.features)} features by {keys}>"

    def _repr_html_(self) -> str:
        columns = [*((name, f"{kind}, key") for name, kind in self.keys.items()), *self.features.items()]
        rows = "".join(f"<tr><td>{escape(name)}</td><td>{escape(kind)}</td></tr>" for name, kind in columns)
        return f"<table><caption>{escape(self.name)}</caption>{rows}</table>"

    def _open(self) -> Native:
        native: Native = self._link.process_state().opened.get(self) or self._reopen()
        return native

    def _start_opening(self) -> Future[Native]:
        """Connects and opens in a thread, so that callers can stop waiting and a later call finds the work done."""
        opening, new = self._link.process_state().opening, Future[Native]()
        # This keeps one caller from cancelling it for all.
        new.set_running_or_notify_cancel()
        if (future := opening.setdefault(self, new)) is not new:
            return future

        def run() -> None:
            try:
                future.set_result(self._open())
            except BaseException as error:
                future.set_exception(error)
            finally:
                del opening[self]

        try:
            threading.Thread(target=run, name="stoa open", daemon=True).start()
        except RuntimeError:
            # No thread can start while the interpreter exits.
            run()
        return future

    def _reopen(self) -> Native:
        """Opens the definition that has this name now. If that fails, the handle stays as it was."""
        native = blocking(self._opener, self._link.connection())
        self._adopt(dict(native.keys()), dict(native.features()))
        self._link.process_state().opened[self] = native
        return native

    def _adopt(self, keys: dict[str, str], features: dict[str, str]) -> None:
        self.keys, self.features = keys, features

    def _retry_if_outdated[Result](self, call: Callable[[Native], Result]) -> Result:
        """Runs `call`, and once more on the current definition if it failed because the open one is outdated."""
        native = self._open()
        try:
            return call(native)
        except NotFound:
            current = self._reopen()
        except InvalidInput as error:
            if error.code == "WrongCluster":
                return call(self._reopen())
            # Input is checked before the cluster is contacted, so it may be right for a newer definition.
            current = native
            with suppress(StoaError):
                current = self._reopen()
            if (current.keys(), current.features()) == (native.keys(), native.features()):
                raise
        return call(current)
