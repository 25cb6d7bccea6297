"""Converts the rows of one history table for another, with the loader's checks, casts and quantization."""

from collections.abc import Iterable, Iterator, Mapping

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import type_of
from ..._reports import WriteReport
from ..._write import WriteOptions, arguments_of, report_of, to_batch
from ...errors import InvalidInput
from .backfill_part import BAD_ROWS_MAX, BackfillPart
from .schema import ORIGIN, FeatureSpec, GroupSpec, decode_supplied, encode_supplied, rows_of

_COPIED = ("_event_time", "_deleted", "_sequence", "_order")
_ANY_ID = {"String": "1", "Binary": b"1", "Bool": True}


class RowConverter:
    """Matches keys and features by `map` or by name, and features also by an alias on either side.

    `live` is the feature group of the source, if it still exists.
    """

    def __init__(
        self,
        source: GroupSpec,
        live: _native.Group | None,
        target: GroupSpec,
        native: _native.Group,
        options: WriteOptions,
    ) -> None:
        if target.aggregates and not source.aggregates:
            raise InvalidInput(
                f"{source.name} has no aggregates, so its history can repeat events; export the distinct events and "
                "backfill them"
            )
        self._source, self._target, self._native = source, target, native
        self._eraser = _native.BackfillRows(native, 0)
        theirs, ours = _writable(source), _writable(target)
        renamed = dict(pair.partition("=")[::2] for pair in arguments_of(options).get("map", ()))
        for old, new in renamed.items():
            if not ((old in theirs and new in ours) or (old in source.keys and new in target.keys)):
                raise InvalidInput(
                    f"cannot map {old} to {new}; name keys or features of {source.name} and {target.name}"
                )
        self._keys = _match_keys(source, target, renamed)
        # Erasures are recorded by key column, so the target's do not cover keys that had another name or kind.
        self._original: RowConverter | None = None
        if any(
            old != new or ("Int" in source.keys[old]) != ("Int" in target.keys[new]) for old, new in self._keys.items()
        ):
            if not live or dict(live.keys()) != source.keys:
                raise InvalidInput(
                    f"{target.name} has other key columns, so erased keys can be recognized only while {source.name} "
                    "exists; apply its definition first"
                )
            self._original = RowConverter(source, None, GroupSpec(live.definition()), live, {"ignore_unknown": True})
        self._any_feature = next(iter(ours))
        self.names: dict[str, str] = {}
        """The target's feature for each of the source's that is copied."""
        aliases = live.aliased_features() if live else []
        aliased = {name: alias for alias, name in aliases if alias in ours} | dict(native.aliased_features())
        for name in sorted(theirs, key=lambda name: (name not in renamed, name not in ours)):
            new = renamed.get(name, name if name in ours else aliased.get(name, name))
            if name in renamed and new in self.names.values():
                raise InvalidInput(f"two features are mapped to {new}")
            if new in ours and new not in self.names.values() and self._fits(theirs[name], ours[new], options):
                self.names[name] = new
        if not self.names:
            raise InvalidInput(f"{target.name} has no feature of {source.name}; name renamed ones with map= (--map)")
        self._features = [(source.columns[theirs[old].identity], ours[new]) for old, new in self.names.items()]
        self.columns = [*source.keys, *(old.name for old, _ in self._features), *_COPIED, "_supplied", "_source"]
        """The columns of the source that `convert` needs."""
        self.fingerprint = sorted(self._keys.items()), sorted((a.name, b.name, b.type) for a, b in self._features)
        self.notes: list[str] = []
        if left_out := [name for name in theirs if name not in self.names]:
            self.notes.append(f"not inherited: {', '.join(left_out)}")
        if added := [name for name in ours if name not in self.names.values()]:
            hint = "; if a feature was renamed, repeat this with map= (--map OLD=NEW)" * bool(left_out)
            self.notes.append(f"no past values: {', '.join(added)}{hint}")

    def convert(self, pieces: Iterable[pa.Table], part: BackfillPart) -> Iterator[pa.Table]:
        """Leaves out erased and invalid rows. `_period` passes through. Call it after the backfill's reservation."""
        self._eraser = _native.BackfillRows(self._native, 0)
        for piece in pieces:
            rows = self.without_erased(self._original.without_erased(piece) if self._original else piece)
            part.rows_read += len(piece) - len(rows)
            if not rows:
                continue
            values = {new.name: _for_loader(rows[old.name], new) for old, new in self._features}
            converted, report = self._load(self._keys_of(rows), values, pc.max(rows["_event_time"]).value)
            part.count(report)
            del part.bad[BAD_ROWS_MAX:]
            if converted:
                yield self._with_details(converted, _without(rows, [bad.row for bad in report.bad]))

    def _with_details(self, converted: pa.Table, rows: pa.Table) -> pa.Table:
        columns = {name: converted[name] for name in converted.column_names}
        columns |= {name: rows[name] for name in (*_COPIED, "_period")}
        positions = {old.position: self._target.columns[new.identity].position for old, new in self._features}
        patterns = rows["_supplied"].combine_chunks().dictionary_encode()
        supplied = map(decode_supplied, patterns.dictionary.to_pylist())
        texts = [encode_supplied(positions[at] for at in one if at in positions) for one in supplied]
        columns["_supplied"] = pa.array(texts).take(patterns.indices)
        if self._target.aggregates:
            # The rows of a baseline are not events.
            columns["_source"] = pc.if_else(pc.equal(rows["_source"], "baseline"), "baseline", "inherited")
            columns[ORIGIN] = rows[ORIGIN]
        return pa.table(columns)

    def without_erased(self, rows: pa.Table) -> pa.Table:
        if not rows:
            return rows
        keys = self._keys_of(rows).append_column("_row", pa.array(np.arange(len(rows))))
        erased = self._erased(keys, (pc.max if self._native.event_time() else pc.min)(keys["_event_time"]).value)
        if erased and not self._native.event_time():
            # The loader gave all rows the earliest time, but a lifted erasure allows later ones.
            times = erased["_event_time"]
            erased = pa.concat_tables(
                self._erased(erased.filter(pc.equal(times, at)), at.value) for at in times.unique()
            )
        return _without(rows, erased["_row"].to_pylist())

    def _erased(self, keys: pa.Table, at_us: int) -> pa.Table:
        # The loader rejects a row without an event ID before it looks for erasures.
        ids = [self._target.features[at] for at in self._target.event_id]
        values = {one.name: pa.repeat(pa.scalar(_ANY_ID.get(one.type, 0), one.stored_type), len(keys)) for one in ids}
        kept, report = self._load(keys, values or {self._any_feature: pa.nulls(len(keys))}, at_us)
        keys = _without(keys, [bad.row for bad in report.bad])
        if len(kept) == len(keys):
            return keys.slice(0, 0)
        names = [*self._target.keys, *["_event_time"] * bool(self._native.event_time())]
        return keys.join(kept.select(names), names, join_type="left anti", use_threads=False) if kept else keys

    def _keys_of(self, rows: pa.Table) -> pa.Table:
        try:
            keys = {new: rows[old].cast(type_of(self._target.keys[new])) for old, new in self._keys.items()}
        except pa.ArrowInvalid as error:
            raise InvalidInput(f"a key of {self._source.name} does not fit {self._target.name}: {error}") from None
        return pa.table(keys | {"_event_time": rows["_event_time"]})

    def _load(self, keys: pa.Table, values: Mapping[str, pa.Array], at_us: int) -> tuple[pa.Table, WriteReport]:
        """The valid rows that are not erased, in order."""
        frame = {name: keys[name] for name in self._target.keys} | dict(values)
        chunks: list[pa.Table] = []
        if column := self._native.event_time():
            frame[column] = keys["_event_time"]

        def emit(batch: bytes) -> None:
            chunks.extend(rows_of(self._target, chunk, "backfill") for chunk in self._eraser.convert(batch))

        batch, arguments = to_batch(self._native, frame, {}), {"dry_run": False, "on_bad": "skip", "at": at_us}
        report = report_of(
            _native.convert_frame(self._native, batch, arguments | {"is_copy": True}, lambda *_: None, emit), {}
        )
        return pa.concat_tables(chunks) if chunks else pa.table({}), report

    def _fits(self, old: FeatureSpec, new: FeatureSpec, options: WriteOptions) -> bool:
        if old.type == new.type:
            return True
        try:
            keys = self._keys_of(self._source.schema.empty_table())
            self._load(keys, {new.name: _for_loader(pa.array([], old.stored_type), new)}, 0)
        except InvalidInput:
            if options.get("ignore_unknown"):
                return False
            raise InvalidInput(
                f"{old.name} is {old.type} in {self._source.name} and cannot be converted to {new.type}; leave it out "
                "with ignore_unknown=True (--ignore-unknown)"
            ) from None
        return True


def _writable(spec: GroupSpec) -> dict[str, FeatureSpec]:
    return {one.name: one for one in spec.features[: min(spec.aggregates, default=None)] if not one.dropped}


def _match_keys(source: GroupSpec, target: GroupSpec, renamed: Mapping[str, str]) -> dict[str, str]:
    def fits(old: str, new: str) -> bool:
        return old == new or (old.startswith("Int") and new.startswith(("Int", "String")))

    keys = {name: renamed.get(name, name) for name in source.keys}
    if sorted(keys.values()) != sorted(target.keys) or not all(
        fits(source.keys[a], target.keys[b]) for a, b in keys.items()
    ):
        found, wanted = (", ".join(map(" ".join, one.keys.items())) for one in (source, target))
        raise InvalidInput(f"{source.name} has the keys ({found}), but {target.name} has ({wanted})")
    return keys


def _for_loader(values: pa.Array, feature: FeatureSpec) -> pa.Array:
    """Casts integers for a String feature. Codes often change to that type, and the loader does not convert them."""
    return values.cast(pa.string()) if feature.type == "String" and pa.types.is_integer(values.type) else values


def _without(rows: pa.Table, positions: list[int]) -> pa.Table:
    return rows.take(np.delete(np.arange(len(rows)), positions)) if positions else rows
