"""The checks and records of a training set whose labels come from `History.read`."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ..._columns import is_spark_frame
from ..._link import Link
from ..._native import normalized_name
from ...errors import Forbidden, InvalidInput, NotFound
from .._queries.visibility import Visibility
from .history_rows import HistoryReport, HistoryRows
from .on_demand import outputs_of


@dataclass(frozen=True)
class LabelSource:
    """The feature group whose values the labels hold. Erasure receipts must list their copies."""

    group: str
    entity: str
    keys: list[str]
    outcomes: LabelSource | None = None
    """For a log: the source of the outcomes that it was joined with."""

    @staticmethod
    def of(labels: Any, view: Mapping[str, Any]) -> LabelSource | None:
        """None if the view's own records cover the entity."""
        report = _report_of(labels)
        if report is None or any(group["entity"] == report.entity for group in view["groups"]):
            return None
        return LabelSource(report.group, report.entity, report.keys)


def try_record_export(link: Link, group: str, entity: str, path: str) -> bool:
    """Returns whether the entity's erasure receipts will list the file. Older nodes look for a view of that name."""
    with suppress(NotFound, Forbidden):
        connection = link.for_project(group)
        connection.record_export(group, path, None)
        return any(one["path"] == path and entity in one["entities"] for one in connection.training_exports())
    return False


def check_history_labels(labels: Any, view: Mapping[str, Any]) -> None:
    if _report_of(labels) is None:
        return
    names = labels.schema.names
    returned = {*(column["name"] for column in view["columns"] if not column.get("hidden")), *outputs_of(view)}
    if taken := {name: f"label_{name}" for name in names if name in returned}:
        raise InvalidInput(
            f"the labels and {view['name']} both have a column {', '.join(taken)}; read the history with "
            f"rename={taken}, or select other features with columns="
        )


def own_rows_group(labels: Any, view: Mapping[str, Any], time: str, visibility: Visibility) -> str | None:
    """The feature group in which labels see their own rows. The join cannot detect that in snapshots or static data."""
    if report := _report_of(labels):
        for group in view["groups"]:
            if group["name"] == report.group and _sees_own_row(group, report, time, visibility):
                return report.group
    return None


def _report_of(labels: Any) -> HistoryReport | None:
    if isinstance(labels, HistoryRows):
        return labels.report
    return vars(labels).get("history_report") if is_spark_frame(labels) else None


def _sees_own_row(group: Mapping[str, Any], report: HistoryReport, time: str, visibility: Visibility) -> bool:
    if report.group in visibility.current:
        return True
    # As served, a row arrives after its event time.
    if visibility.as_served or visibility.lag_us(report.group):
        return False
    return normalized_name(time) in map(normalized_name, (report.time, group["event_time"] or report.time))
