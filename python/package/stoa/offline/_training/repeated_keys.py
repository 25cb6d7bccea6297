"""Looks a key up once for all the labels that share it, if they have the same time.

A scoring set repeats each given key in every row. Buckets and Spark tasks are split by key, so one of them would
otherwise get all rows.
"""

from collections.abc import Sequence

from .._engines.engine import Engine, same_keys

# With fewer labels per key, copying the results costs more than it saves.
_LABELS_PER_KEY_MIN = 2


class RepeatedKeys:
    """`labels` has `_row`, one `_time` and the `keys`. `distinct` has the first of them for each key."""

    def __init__(self, engine: Engine, labels: str, keys: Sequence[str], distinct: str) -> None:
        self._engine, self._labels, self._keys, self.distinct = engine, labels, keys, distinct

    @staticmethod
    def find(engine: Engine, labels: str, keys: Sequence[str]) -> RepeatedKeys | None:
        """None if too few keys are repeated."""
        names = ", ".join(["_time", *keys])
        distinct = engine.store(
            f"SELECT min(_row) AS _row, count(*) AS _labels, {names} FROM {labels} l GROUP BY {names}"
        )
        [(mean,)] = engine.fetch(f"SELECT avg(_labels) FROM {distinct} d")
        if mean and mean >= _LABELS_PER_KEY_MIN:
            return RepeatedKeys(engine, labels, keys, distinct)
        engine.drop(distinct)
        return None

    def copy_to_all(self, result: str, columns: Sequence[str]) -> str:
        """Replaces a stored result for the `distinct` labels with one for all labels."""
        engine, keys = self._engine, ", ".join(f"d.{key}" for key in self._keys)
        by_key = f"SELECT {keys}, {', '.join(columns)} FROM {self.distinct} d JOIN {result} r ON d._row = r._row"
        copies = engine.store(f"""
            SELECT l._row, {", ".join(columns)}
            FROM {self._labels} l JOIN ({by_key}) r ON {same_keys(self._keys, "l", "r")}""")
        engine.drop(result)
        return copies
