"""The log of a view, for training and monitoring. `offline/_logs` does the work."""

import json
import tempfile
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Unpack

from . import _program
from ._file_options import FileOptions, labels_with
from ._imports import importing
from ._link import Link
from ._progress import Progress
from ._temporary import using_temporary_space

if TYPE_CHECKING:
    from .offline._logs.skew import Skew
    from .offline._training.history_rows import HistoryRows
    from .offline._training.log_training_set import LogTrainingSet
    from .offline._training.time_option import Time


class Log:
    """The logged requests of a view, from `View.log` or `Client.log`. Its methods require the `offline` extra.

    They use the rows with `start` <= `log_time` < `end`, and with `model` only those that were logged with that name.
    Times are as for `History.read`, and the remaining options as for `View.training_set`.
    """

    def __init__(self, link: Link, view: str) -> None:
        self._link, self.view = link, view

    def read(
        self,
        start: "Time" = None,
        end: "Time" = None,
        *,
        model: str | None = None,
        columns: Sequence[str] | None = None,
        statuses: bool = False,
        accept_gaps: bool = False,
        wait: bool = True,
        memory_limit: int | str | None = None,
        progress: Progress = True,
    ) -> "HistoryRows":
        """Returns the logged rows in order of time.

        columns: the columns to return after `request_id`, `log_position` and `log_time`. Default: all.
        statuses: follow each feature with NAME.status, which has the values of `stoa.Status`.
        """
        with importing:
            from .offline._logs.logged_rows import LoggedRows, Options

        options = Options(start, end, model, accept_gaps, wait, memory_limit, progress)
        logged = LoggedRows(self._link, self.view, options)
        return logged.with_statuses(columns) if statuses else logged.read(columns)

    def training_set(
        self,
        outcomes: Any,
        time: str | None = None,
        *,
        window: timedelta | str | None = None,
        defaults: Mapping[str, Any] | None = None,
        start: "Time" = None,
        end: "Time" = None,
        model: str | None = None,
        name: str | None = None,
        accept_gaps: bool = False,
        wait: bool = True,
        memory_limit: int | str | None = None,
        progress: Progress = True,
        **file_options: "Unpack[FileOptions]",
    ) -> "LogTrainingSet":
        """Joins each logged row with its first outcome at or after `log_time`. Rows without one are kept.

        outcomes: a frame, a file or a result of `History.read`, with `request_id` and a time column. If it has
            `log_position` or key columns of the log, they must match too.
        time: the name of the time column. `History.read` implies it.
        window: how long after `log_time` an outcome counts, such as "1h". Rows that are younger are left out.
        defaults: values of the outcomes' columns for rows without an outcome. Default: nulls.
        name: save the set, for `Client.training_set`, `View.fit` and drift.
        """
        with importing:
            from .offline._logs.logged_rows import LoggedRows, Options
            from .offline._logs.outcomes import Outcomes, training_set

        options = Options(start, end, model, accept_gaps, wait, memory_limit, progress)
        given = Outcomes(labels_with(outcomes, file_options), time, window, defaults or {})
        return training_set(LoggedRows(self._link, self.view, options), given, name)

    def compare(
        self,
        start: "Time" = None,
        end: "Time" = None,
        *,
        model: str | None = None,
        rows: int = 1000,
        progress: Progress = True,
    ) -> "Skew":
        """Recomputes a sample of `rows` logged rows from history, and explains each difference.

        start: default: one day before `end`.
        """
        with importing:
            from .offline._logs.logged_rows import LoggedRows, Options
            from .offline._logs.skew import compare

        return compare(LoggedRows(self._link, self.view, Options.recent(start, end, model, progress)), rows)

    def drift(
        self,
        against: str,
        start: "Time" = None,
        end: "Time" = None,
        *,
        model: str | None = None,
        progress: Progress = True,
    ) -> dict[str, Any]:
        """Compares the logged inputs and features with a named training set. Returns the JSON of `stoa statistics`.

        start: default: one day before `end`.
        """
        with importing:
            from .offline._logs.logged_rows import LoggedRows, Options
            from .offline._logs.sample import sample

        drawn = sample(LoggedRows(self._link, self.view, Options.recent(start, end, model, progress)), ())
        against = against if "/" in against else f"{self.view.partition('/')[0]}/{against}"
        with using_temporary_space(), tempfile.NamedTemporaryFile("w", prefix="stoa-") as file:
            json.dump(drawn, file)
            file.flush()
            arguments = ["statistics", f"--against={against}", f"--log-sample={file.name}", "--json", "--", self.view]
            result = _program.run(self._link.settings, arguments)
        if result.status:
            raise result.error({})
        return dict(json.loads(result.output))

    def __repr__(self) -> str:
        return f"<stoa.Log of {self.view}>"
