"""Fills the templates in docs/site/templates/figures.

{{restart.time}}          A figure of `measurements`, with its unit.
{{restart.time | cell}}   The same, in bold if it misses its target.
{{restart.time | limit}}  Its target.
{{restart.time | row}}    Three cells: the figure, its target, and whether it is met.
{{missed}}, {{void}}      The subjects of all missed targets, and a list of the void results with their reasons.
{{if backup}}             On a line of its own: keeps the lines up to {{else}} or {{end}} only if the results have this
                          figure, or any whose name starts with it. Conditions do not nest.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

from constants import SourceError
from placeholders import substitute
from schemas import table

from . import measurements
from .figure import Figure, Table, Values
from .outputs import Json

TEMPLATES = Path("docs/site/templates/figures")
PERFORMANCE = Path("docs/operations/performance.md")
# These are written by hand, except for the lines from their comment to `END`.
BLOCKS = (Path("README.md"), Path("docs/operations/capacity.md"))
PAGES = (PERFORMANCE, *BLOCKS)
END = "<!-- End of the generated figures -->\n"
CONDITION = re.compile(r"\{\{(?:if ([\w.]+)|(else)|end)\}\}\n")
FORMATS: dict[str | None, Callable[[Figure], str]] = {
    None: Figure.text,
    "cell": Figure.cell,
    "limit": Figure.limit,
    "row": Figure.row,
}


def render(results: Json, root: Path) -> dict[Path, str]:
    """The text that each page should have, by its path below `root`."""
    template = Template(measurements.values(results))
    texts = {}
    for page in PAGES:
        source = TEMPLATES / f"{page.name}.in"
        comment = f"<!-- Generated from {source}: benches/figures render -->\n"
        text = f"{comment}\n{template.fill(str(source), (root / source).read_text())}"
        if page in BLOCKS:
            before, _, rest = (root / page).read_text().partition(comment)
            if END not in rest:
                raise SourceError(f"{page} needs these lines around its figures:\n{comment}{END}")
            text = f"{before}{text}\n{rest[rest.index(END) :]}"
        texts[page] = text
    template.check_all_targets_are_shown()
    return texts


class Template:
    """Fills templates with the values of one results file."""

    def __init__(self, values: Values) -> None:
        figures = list(_figures(values))
        missed = list(dict.fromkeys(figure.subject for figure in figures if figure.is_missed()))
        void = dict.fromkeys(f"- {figure.subject}: {figure.void}" for figure in figures if figure.void)
        lists = {"missed": _in_words(missed), "void": "\n".join(line[:3].upper() + line[3:] for line in void)}
        self._values = values | {name: text for name, text in lists.items() if text}
        self._unshown = {name for name, value in values.items() if isinstance(value, Figure) and value.target}

    def fill(self, name: str, template: str) -> str:
        return substitute(name, self._kept_lines(template), self._text)

    def check_all_targets_are_shown(self) -> None:
        if self._unshown:
            raise SourceError(f"no template has a cell or a row for these targets: {sorted(self._unshown)}")

    def _kept_lines(self, template: str) -> Iterator[tuple[int, str]]:
        is_kept = True
        for number, line in enumerate(template.splitlines(keepends=True), 1):
            if not (condition := CONDITION.fullmatch(line)):
                if is_kept:
                    yield number, line
            elif condition[1]:
                is_kept = any(f"{name}.".startswith(f"{condition[1]}.") for name in self._values)
            else:
                is_kept = not (condition[2] and is_kept)

    def _text(self, placeholder: re.Match[str]) -> str:
        name, form = placeholder.groups()
        match self._values.get(name), form:
            case Figure() as figure, _ if form in FORMATS:
                if form in {"cell", "row"}:
                    self._unshown.discard(name)
                return FORMATS[form](figure)
            case Table(header, rows), None:
                cells = [[cell if isinstance(cell, str) else cell.cell() for cell in row] for row in rows]
                return table(header, cells).removesuffix("\n")
            case str(text), None:
                return text
            case None, _:
                raise SourceError(f"the results have no `{name}`")
        raise SourceError(f"the format `{form}` does not apply to `{name}`")


def _figures(values: Values) -> Iterator[Figure]:
    for value in values.values():
        cells = [cell for row in value.rows for cell in row] if isinstance(value, Table) else [value]
        yield from (cell for cell in cells if isinstance(cell, Figure))


def _in_words(items: list[str]) -> str:
    return ", ".join(items[:-1]) + ", and " + items[-1] if len(items) > 2 else " and ".join(items)
