"""A measured number, and how the pages show it."""

import math
from dataclasses import dataclass

DIGITS, DIGITS_MAX = 3, 8
VOID = "(void)"
TIMES = "\N{MULTIPLICATION SIGN}"
SIGNS = {"<": "<", "<=": "≤", ">=": "≥"}


@dataclass(frozen=True)
class Target:
    sign: str
    """A key of `SIGNS`."""
    limit: float
    is_met: bool | None
    """None if the result is void."""


@dataclass(frozen=True)
class Figure:
    value: float
    """An int is shown in full, and a float is rounded."""
    unit: str = ""
    """Empty if the template has the unit, as in the heading of a column."""
    subject: str = ""
    """What the lists of missed targets and void results call it."""
    target: Target | None = None
    void: str | None = None
    """The reason why the benchmark considers it invalid."""
    is_lower_bound: bool = False
    """The true value is at least this high, even if the result is void."""

    def is_missed(self) -> bool:
        return self.target is not None and self.target.is_met is False

    def text(self) -> str:
        text = self._with_unit(f"{self.value:,}" if isinstance(self.value, int) else self._rounded())
        if self.is_lower_bound:
            return f"at least {text}"
        return f"{text} {VOID}" if self.void else text

    def cell(self) -> str:
        return f"**{self.text()}**" if self.is_missed() else self.text()

    def row(self) -> str:
        """The cells of the result, the target, and whether it is met."""
        if not self.target:
            return f"{self.text()} | |"
        verdict = {True: "yes", False: "**no**", None: "unknown"}[self.target.is_met]
        return f"{self.cell()} | {self.limit()} | {verdict}"

    def limit(self) -> str:
        if not self.target:
            return ""
        if self.target.limit == 0:
            return self._with_unit("0")
        return f"{SIGNS[self.target.sign]} {self._with_unit(f'{self.target.limit:,g}')}"

    def _with_unit(self, number: str) -> str:
        return number + (self.unit if self.unit in {"", "%", TIMES} else f" {self.unit}")

    def _rounded(self) -> str:
        """Has more digits where rounding would reach or cross the target, or turn a percentage into 100."""
        if self.value == 0 or not math.isfinite(self.value):
            return f"{self.value:g}"
        marks = ([self.target.limit] if self.target else []) + ([100.0] if self.unit == "%" else [])
        for digits in range(DIGITS, DIGITS_MAX + 1):
            rounded = float(f"{self.value:.{digits}g}")
            if all((rounded > mark, rounded < mark) == (self.value > mark, self.value < mark) for mark in marks):
                break
        return f"{rounded:,.{max(0, digits - 1 - math.floor(math.log10(abs(rounded))))}f}"


@dataclass(frozen=True)
class Table:
    """For results whose rows the template cannot know."""

    header: list[str]
    rows: list[list[Figure | str]]


Value = Figure | Table | str
Values = dict[str, Value]
