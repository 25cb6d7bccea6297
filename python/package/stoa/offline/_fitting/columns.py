"""The columns that encoders learn from.

Constants end up in the catalog, in Git and in backups, where neither permissions nor erasures reach them. So no value
of a personal feature or a key may become one. Encoders get statistics only through `Column`, which enforces that.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from ...errors import InvalidInput
from .distribution import Distribution
from .rows import FitRows

# A mean of fewer keys says too much about each of them.
PERSONAL_KEYS_MIN = 20
# Enough distinct values to show that nearly any encoder is not constant.
_SAMPLE_VALUES = 10_000
_INT64_MIN = -(2**63)

Kind = Literal["string", "integer", "float"]

_KEYWORDS = {"and", "as", "at", "between", "case", "cast", "else", "end", "false", "in", "is", "not", "null", "or"}
_KEYWORDS |= {"then", "true", "when"}


class Columns:
    """A view's features, keys and inputs. `sources` has the stored features and keys of each on-demand feature."""

    def __init__(
        self, rows: FitRows, types: Mapping[str, str], sources: Mapping[str, Sequence[str]], personal: Collection[str]
    ) -> None:
        self._rows, self._types, self._sources, self._personal = rows, types, sources, personal
        self._lookup_keys = {column["name"]: column["keys"] for column in rows.view["columns"]}
        self._distributions: dict[str, Distribution] = {}
        self.values_of: set[str] = set()
        """The stored features whose values have been handed out."""

    def __getitem__(self, name: str) -> Column:
        if not isinstance(name, str) or name not in self._types:
            raise InvalidInput(f"{self._rows.view['name']} has no column {name!r}; it has {', '.join(self._types)}")
        sql, declared = f'"{name}"' if name in _KEYWORDS else name, self._types[name]
        if declared == "String":
            return Column(self, name, sql, "string")
        if declared == "Bool" or declared.startswith("Int"):
            return Column(self, name, f"CAST({sql} AS Int64)" if declared == "Bool" else sql, "integer")
        if declared.startswith(("Float", "Decimal")):
            return Column(self, name, sql, "float")
        raise InvalidInput(
            f"{name} is {declared}; encode a number or a string that an on-demand feature derives from it"
        )

    def is_float32(self, name: str) -> bool:
        return self._types[name] == "Float32"

    def values(self, name: str, instead: str) -> Distribution:
        """For constants that are values of the column. `instead` says what to do if it is protected."""
        self._refuse_keys(name, instead)
        if personal := self._personal_sources(name):
            what = "is personal" if personal == [name] else f"depends on the personal feature {personal[0]}"
            raise InvalidInput(f"{name} {what}, so its values must not become constants of a view; {instead}")
        self._hand_out(name)
        return self._distribution(name)

    def averaged(self, name: str) -> Distribution:
        """For constants that are averages over the column."""
        self._refuse_keys(name, "use Hash")
        for source in self._personal_sources(name):
            if source != name:
                # An expression can make a mean depend on a single key.
                raise InvalidInput(f"{name} depends on the personal feature {source}; encode {source} itself")
            if (keys := self._rows.distinct_keys(self._lookup_keys[source], name)) < PERSONAL_KEYS_MIN:
                raise InvalidInput(
                    f"{source} is personal, so a mean of {name} needs values of at least {PERSONAL_KEYS_MIN} keys; "
                    f"the rows have {keys}"
                )
        found = self._distribution(name)
        if len(found.values) == 1 and not self._personal_sources(name):
            # The mean is that value. One that enough keys of a personal feature share identifies nobody.
            self._hand_out(name)
        return found

    def samples(self, name: str) -> Iterator[Distribution]:
        """Growing parts of a column, up to all of it, or none if the rows lack it. They must not become constants."""
        if name in self._distributions:
            yield self._distributions[name]
        elif self._rows.has_values(name):
            # A column that is only hashed can have more values than fit into memory.
            yield self._rows.distribution(name, self._types[name], _SAMPLE_VALUES)
            yield self._distribution(name)

    def _distribution(self, name: str) -> Distribution:
        if name not in self._distributions:
            self._distributions[name] = self._rows.distribution(name, self._types[name])
        return self._distributions[name]

    def _hand_out(self, name: str) -> None:
        self.values_of.update(source for source in self._sources_of(name) if source in self._lookup_keys)

    def _sources_of(self, name: str) -> Sequence[str]:
        return self._sources.get(name, [name])

    def _personal_sources(self, name: str) -> list[str]:
        return [source for source in self._sources_of(name) if source in self._personal]

    def _refuse_keys(self, name: str, instead: str) -> None:
        """Links are keys too."""
        keys = {*dict(self._rows.view["keys"]), *(key for keys in self._lookup_keys.values() for key in keys)}
        if key := next((source for source in self._sources_of(name) if source in keys), None):
            what = "is a key" if key == name else f"depends on the key {key}"
            raise InvalidInput(f"{name} {what}, and an erasure could not remove its values from a view; {instead}")


@dataclass(frozen=True)
class Column:
    """A column as an encoder sees it, which may be after an imputation."""

    columns: Columns
    name: str
    sql: str
    kind: Kind
    fill: float | str | None = None

    def imputed(self, value: float | str) -> Column:
        kind = "float" if isinstance(value, float) else self.kind
        fill = float(value) if kind == "float" else value
        # In an expression, the sign is an operator, and 2^63 is not an Int64.
        constant = f"{_INT64_MIN + 1} - 1" if kind == "integer" and fill == _INT64_MIN else literal(fill)
        return replace(self, sql=f"coalesce({self.sql}, {constant})", kind=kind, fill=fill)

    def categories(self) -> Distribution:
        return self._filled(self.columns.values(self.name, "list the allowed values in categories=, or use Hash"))

    def values(self, instead: str) -> Distribution:
        """There is at least one."""
        return self._not_empty(self._filled(self.columns.values(self.name, instead)))

    def moments(self) -> tuple[int, float, float]:
        """The number of values, their mean and their variance."""
        found = self._not_empty(self._filled(self.columns.averaged(self.name)))
        return found.rows, *found.moments()

    def samples(self) -> Iterator[Distribution]:
        """See `Columns.samples`. They are from before the imputation."""
        return self.columns.samples(self.name)

    def _filled(self, found: Distribution) -> Distribution:
        return found if self.fill is None else found.filled(self.fill)

    def _not_empty(self, found: Distribution) -> Distribution:
        if not found.rows:
            raise InvalidInput(f"{self.name} is null in all selected rows; leave it out, or use Impute with value=")
        return found


def table_text(values: Sequence[float | str | None]) -> str:
    """A table of constants in the form that the catalog stores."""
    return ",".join("NULL" if value is None else literal(value) for value in values)


def literal(value: float | str) -> str:
    return "'" + value.replace("'", "''") + "'" if isinstance(value, str) else repr(value)
