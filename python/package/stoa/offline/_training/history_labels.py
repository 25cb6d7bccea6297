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
from .join import TrainingReport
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


@dataclass(frozen=True)
class OwnRows:
    """Labels that are known to see their own rows. The join cannot detect that for snapshots and static data."""

    group: str
    features: list[str]

    def warnings(self, report: TrainingReport, visibility: Visibility) -> list[str]:
        if any(report.same_time.get(name) or name in report.changed for name in self.features):
            return []
        remedy = "pass strictly_before=True, or the pipeline's latency as delay"
        if self.group in visibility.current:
            remedy = f"leave it out of current_values, and {remedy}"
        return [
            f"possible label leakage: the labels are rows of {self.group}, which the view reads, so each label can see "
            f"its own row. If the model reads before that row is written, {remedy}"
        ]


def try_record_export(link: Link, group: str, entity: str, path: str) -> bool:
    """Returns whether the entity's erasure receipts will list the file. Older nodes look for a view of that name."""
    with suppress(NotFound, Forbidden):
        connection = link.for_project(group)
        connection.record_export(group, path, None)
        return any(one["path"] == path and entity in one["entities"] for one in connection.training_exports())
    return False


def check_history_labels(labels: Any, view: Mapping[str, Any], time: str, visibility: Visibility) -> OwnRows | None:
    if (report := _report_of(labels)) is None:
        return None
    names = labels.schema.names
    returned = {*(column["name"] for column in view["columns"] if not column.get("hidden")), *outputs_of(view)}
    if taken := {name: f"label_{name}" for name in names if name in returned}:
        raise InvalidInput(
            f"the labels and {view['name']} both have a column {', '.join(taken)}; read the history with "
            f"rename={taken}, or select other features with columns="
        )
    for group in view["groups"]:
        if group["name"] == report.group and _sees_own_row(group, report, time, visibility):
            return OwnRows(report.group, [one["name"] for one in view["columns"] if one["group"] == group["id"]])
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
