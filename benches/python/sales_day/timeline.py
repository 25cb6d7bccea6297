"""Draws the day's traffic, latency, freshness and errors."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path

import matplotlib
import numpy as np
from matplotlib.figure import Figure

from .figures import FRESHNESS_P99_MS_MAX, READ_P99_MS_MAX, Figures
from .model import SECOND, Span
from .record import Record

SLOTS_MAX, SLOT_MIN = 120, 2 * SECOND
MINUTE = 60 * SECOND
STYLE = {
    "svg.fonttype": "none",
    "svg.hashsalt": "",
    "font.size": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
}


def draw(path: Path, record: Record, figures: Figures, errors: Mapping[str, Sequence[int]]) -> None:
    matplotlib.rcParams.update(STYLE)
    start, end = record.span
    edges = np.linspace(start, end, 1 + min(SLOTS_MAX, (end - start) // SLOT_MIN))
    slots, seconds = [Span(*pair) for pair in pairwise(map(int, edges))], (edges[1] - edges[0]) / SECOND
    minutes = ((edges[:-1] + edges[1:]) / 2 - start) / MINUTE
    figure = Figure(figsize=(10, 6), layout="constrained")
    figure.suptitle(f"A sales day with {record.shop.customers:,} customers")
    traffic, latency, freshness, failures = panels = figure.subplots(4, sharex=True, height_ratios=[2, 3, 3, 2])

    reads = np.concatenate([samples.at for samples in figures.latency.values()])
    for name, times in {"Reads": reads, "Orders": record.model.orders["at"]}.items():
        traffic.plot(minutes, np.histogram(times, edges)[0] / seconds, label=name)
    traffic.set(ylabel="Per second", ylim=(0, None))
    for name, samples in figures.latency.items():
        latency.plot(minutes, [samples.percentile(slot, 99) for slot in slots], label=name)
    freshness.plot(minutes, [figures.freshness.percentile(slot, 99) for slot in slots], label="Order to read")
    for panel, name, target in ((latency, "Read", READ_P99_MS_MAX), (freshness, "Freshness", FRESHNESS_P99_MS_MAX)):
        panel.axhline(target, color="gray", linestyle="--", linewidth=1, label="Target per phase")
        panel.set(ylabel=f"{name} p99, ms", yscale="log")
        panel.yaxis.set_major_formatter("{x:,g}")
        panel.yaxis.set_minor_formatter("")
    for name, moments in errors.items():
        failures.plot(minutes, np.histogram(moments, edges)[0], label=f"{name}: {len(moments):,}")
    top = max(1, failures.get_ylim()[1])
    failures.set(ylabel="Errors", ylim=(-top / 10, top), xlim=(0, (end - start) / MINUTE))
    failures.set_xlabel(f"Minutes, in intervals of {seconds:.0f} s")
    failures.locator_params(axis="y", integer=True)

    spans = (np.array([phase.span for phase in record.phases]) - start) / MINUTE
    for phase, span in zip(record.phases, spans, strict=True):
        traffic.text(
            span.mean(), 1.05, phase.name.replace(" ", "\n"), ha="center", transform=traffic.get_xaxis_transform()
        )
    for panel in panels:
        panel.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
        for span in spans[1::2]:
            panel.axvspan(*span, color="0.94", zorder=0)
    figure.align_ylabels()
    figure.savefig(path, metadata={"Date": None})
