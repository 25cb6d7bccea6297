"""The label leaks that a join has detected, as consequences that the caller must avoid or accept."""

from collections.abc import Iterator, Mapping
from typing import Any

from ..._reports import Consequence
from .._queries.visibility import Visibility
from .join import TrainingReport, names_by_value

_STRICTLY_BEFORE = "pass strictly_before=True (--strictly-before), or the pipeline's latency as delay (--delay)"
_NOT_CURRENT = "leave it out of current_values (--current-values)"


def leaks_of(
    view: Mapping[str, Any], report: TrainingReport, own_rows: str | None, visibility: Visibility
) -> list[Consequence]:
    """`own_rows` is the result of `own_rows_group`."""
    leaks = []
    for group in view["groups"]:
        name, features = group["name"], [one["name"] for one in view["columns"] if one["group"] == group["id"]]
        found = list(_detected(name, features, report))
        if name == own_rows and not any(report.same_time.get(one) or one in report.changed for one in features):
            remedy = f"{_NOT_CURRENT}, and " * (name in visibility.current) + _STRICTLY_BEFORE
            cause = f"the labels are rows of {name}, so each can see its own row"
            found.append((name, report.rows, f"{cause}. If the model reads before that row is written, {remedy}"))
        leaks += [
            Consequence("label-leak", f"group {name}", count, f"possible label leakage in {names}: {cause}")
            for names, count, cause in found
        ]
    return leaks


def _detected(group: str, features: list[str], report: TrainingReport) -> Iterator[tuple[str, int, str]]:
    """For each leak: its features, the most labels that it affects, and its cause and remedy."""

    def own(values: Mapping[str, Any]) -> dict[Any, str]:
        return names_by_value({name: values[name] for name in features if name in values})

    for count, names in own(report.same_time).items():
        cause = (
            f"{count:,} of {report.rows:,} labels use an event at exactly their own time. If the model reads before "
            f"that event is written, {_STRICTLY_BEFORE}"
        )
        yield names, count, cause
    for names in own(report.changed).values():
        cause = (
            f"current_values applies to {group}, which has changed since the labels' times; {_NOT_CURRENT}, and list "
            "only static feature groups"
        )
        yield names, report.rows, cause
    for names in own(report.rewritten).values():
        cause = (
            f"rows of {group} changed after the labels' times but kept their event time, so the labels get the later "
            "values. For labels from while it was served, as_served=True (--as-served) gives the values of their "
            "time. For others, load the data into a new version with an event time that every update sets, or with none"
        )
        yield names, report.rows, cause
    for unit, names in own(report.rounded_times).items():
        cause = (
            f"labels use rows from less than {unit} before them, at times that look rounded down, as in a snapshot "
            "that is dated by the start of its period. Such a row can include the label's own event and later ones. "
            f'Unless it has only what was known at its time, pass delay={{"{group}": "{unit}"}} '
            f"(--delay {group}={unit}) or more"
        )
        yield names, report.rows, cause
