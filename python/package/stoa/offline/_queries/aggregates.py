"""Window aggregates as of each label, as SQL for any `Engine`. The online rules are in protocol/src/rows/aggregate.

Joining each label with the events of its window would take quadratic time for a busy key. Time is therefore cut into
hops. An event's *tile* is the hop of its event time. Its *slot* is the hop of its `_clock`, the time from which labels
may use it. All labels of a key in one slot share the events of earlier slots, which are summarized once. A running
aggregate then adds the events of the slot itself. A lifetime window has a single hop. For lists, see `newest_events`.
"""

from collections.abc import Iterable, Sequence

from .._engines.engine import NARROW_TYPES, Engine, same_keys, top
from .._tables.schema import AggregateSpec, GroupSpec
from .._tables.segments import Segments, condition
from .._tables.table import Table
from . import decimals
from .events import IS_EVENT, origin_of
from .newest_events import newest_as_served, newest_by_event_time
from .visibility import Visibility

_FUTURE_US = 300_000_000
_SUMMING = ("sum", "mean", "stddev")


def without_reloaded(engine: Engine, spec: GroupSpec, rows: str) -> str:
    """Removes the events that successive replacements repeat.

    Of a key's events with one time, the first era's count.
    """
    same = ", ".join([*map(engine.quote, spec.keys), "_period", "_event_time"])
    marked = f"SELECT *, min(_era) OVER (PARTITION BY {same}) AS _first_era FROM {rows} h WHERE {IS_EVENT}"
    return f"(SELECT * FROM ({marked}) h WHERE _era = _first_era)"


def events_of(
    engine: Engine,
    spec: GroupSpec,
    table: Table,
    rows: str,
    keys: dict[str, str],
    aggregates: Sequence[AggregateSpec],
    visibility: Visibility,
) -> str:
    """The events among the rows of a table.

    `_value_N` is the input of aggregate N, or null if it skips the event. Decimals that it adds up are unscaled.
    """
    event, arrival = engine.microseconds("_event_time"), engine.microseconds("_arrival_time")
    clock = f"greatest({arrival} + {_FUTURE_US}, {event}) - {_FUTURE_US}" if visibility.as_served else event
    if lag_us := visibility.lag_us(spec.name):
        clock = f"{clock} + {lag_us}"
    if repeated := Segments(table.state).repeated():
        # An event is not late because a rollback or rebuild has written it again.
        arrival = f"CASE WHEN NOT {condition(engine, repeated)} THEN {arrival} END"
    kept = keys | {
        "_event": event,
        "_arrival": arrival,
        "_clock": clock,
        "_order": "_order",
        "_origin": origin_of(table),
    }
    columns = [f"{value} AS {name}" for name, value in kept.items()]
    for position in sorted({position for one in aggregates for position in one.inputs}):
        feature = spec.features[position]
        kind, value = feature.type, engine.quote(table.spec.columns[feature.identity].name)
        if kind.startswith("Float"):
            value = _finite(f"CASE WHEN {value} = 0 THEN 0 ELSE {value} END")
        field = f"hex({value})" if kind == "String" else f"CAST({value} AS DOUBLE)" if "Decimal" in kind else value
        columns += [f"{value} AS _input_{position}", f"{field} AS _field_{position}"]
        summand = decimals.unscaled(value) if "Decimal" in kind else value
        columns.append(f"{summand} AS _summand_{position}")
        if kind.startswith(("Int", "Decimal")) and any("_exact_" in (one.filter_sql or "") for one in aggregates):
            columns.append(f"{decimals.sortable(summand, decimals.scale_of(kind) or 0)} AS _exact_{position}")
    values = [f"_input_{position}" for position in sorted({at for one in aggregates for at in one.aligned})]
    for one in aggregates:
        counts = " AND ".join([f"({one.filter_sql or 'TRUE'})", *(f"_input_{at} IS NOT NULL" for at in one.aligned)])
        value = "1" if one.of is None else f"_summand_{one.of}" if one.function in _SUMMING else f"_input_{one.of}"
        values.append(f"CASE WHEN {counts} THEN {value} END AS _value_{one.position}")
    return f"(SELECT {', '.join([*kept, *values])} FROM (SELECT {', '.join(columns)} FROM {rows} h WHERE {IS_EVENT}) h)"


def above_marks(keys: Sequence[str], labels: str, events: str) -> str:
    """The events of the labels' keys that the store counted: those beyond all earlier offsets of their key and stream.

    This is only for `as_served`. By event time, it would make a label's value depend on events after the label.
    """
    names = ", ".join(keys)
    earlier = "ORDER BY _order ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING"
    own = f"SELECT e.* FROM {events} e JOIN (SELECT DISTINCT {names} FROM {labels} l) s ON {same_keys(keys, 'e', 's')}"
    mark = f"max(_origin) OVER (PARTITION BY {names}, substr(_origin, 1, 16) {earlier})"
    return f"(SELECT * FROM (SELECT *, {mark} AS _mark FROM ({own}) e) e WHERE _mark IS NULL OR _origin > _mark)"


def needed_events(engine: Engine, keys: Sequence[str], labels: str, events: str, span_us: int) -> str:
    """Stores the events that the labels can use, once per origin."""
    names = ", ".join(keys)
    spans = f"SELECT {names}, min(_time) AS _first, max(_time) AS _last FROM {labels} l GROUP BY {names}"
    needed = f"""(
        SELECT e.* FROM {events} e JOIN ({spans}) s ON {same_keys(keys, "e", "s")}
        WHERE e._event >= s._first - {span_us} AND e._clock <= s._last)"""
    # A worker that restarts sends some events again. The store skips them, but history has them.
    return engine.store(f"SELECT * FROM {top(needed, f'{names}, _event, _origin', '_order', 1)} e")


def aggregate(
    engine: Engine,
    spec: GroupSpec,
    keys: list[str],
    aggregates: Sequence[AggregateSpec],
    labels: str,
    events: str,
    *,
    as_served: bool,
) -> str:
    """Stores each label's `_row`, and for aggregate N its `_value_N`, `_count_N` of inputs and latest `_arrival_N`."""
    windows: dict[tuple[int, int], list[AggregateSpec]] = {}
    for one in aggregates:
        windows.setdefault((one.window_us, one.hop_us), []).append(one)
    parts = []
    for (window_us, hop_us), members in windows.items():
        window = _Window(engine, spec, keys, labels, events, window_us=window_us, hop_us=hop_us)
        queries = [window.totals(members)]
        queries += [window.distinct(one) for one in members if one.function == "distinct"]
        queries += [window.stddev(one) for one in members if one.function == "stddev"]
        parts += [engine.store(query) for query in queries]
        parts += [
            window.store_list(one, as_served=as_served) for one in members if one.function in ("last", "most_frequent")
        ]
    result = engine.store(f"SELECT * FROM {parts[0]} {' '.join(f'JOIN {part} USING (_row)' for part in parts[1:])}")
    engine.drop(*parts)
    return result


class _Window:
    """Queries for the aggregates of one window and hop. Each has one row per label."""

    def __init__(
        self, engine: Engine, spec: GroupSpec, keys: list[str], labels: str, events: str, *, window_us: int, hop_us: int
    ) -> None:
        self._engine, self._spec, self._keys = engine, spec, keys
        self._window_us, self._hop_us = window_us, hop_us
        self._slot = ", ".join([*keys, "_slot"])
        self._labels = f"(SELECT *, {_floor('_time', hop_us)} AS _slot FROM {labels} l)"
        tiled = f"SELECT *, {_floor('_event', hop_us)} AS _tile, {_floor('_clock', hop_us)} AS _slot FROM {events} e"
        self._events = f"(SELECT * FROM ({tiled}) e WHERE _tile >= _slot - {window_us})"

    def totals(self, aggregates: Sequence[AggregateSpec]) -> str:
        """Counts and arrivals of all aggregates, and the values of counts, sums, means and extremes."""
        partials, results = {}, ["_row"]
        for one in aggregates:
            count, value, arrival = (f"_{name}_{one.position}" for name in ("count", "value", "arrival"))
            partials[count] = "sum", f"CASE WHEN {value} IS NULL THEN 0 ELSE 1 END"
            partials[arrival] = "max", f"CASE WHEN {value} IS NOT NULL THEN _arrival END"
            counted = f"CAST(coalesce({count}, 0) AS BIGINT)"
            results += [f"{counted} AS {count}", arrival]
            if one.function == "count":
                results.append(f"{counted} AS {value}")
            elif one.function in ("min", "max"):
                partials[value] = one.function, value
                results.append(value)
            elif one.function in ("sum", "mean"):
                terms, total, as_float = self._sum(one)
                partials |= {name: ("sum", term) for name, term in terms.items()}
                mean = _finite(f"{as_float} / nullif({counted}, 0)")
                results.append(f"{total if one.function == 'sum' else mean} AS {value}")
        slot, functions = self._slot, {name: function for name, (function, _) in partials.items()}
        inputs = ", ".join(f"{value} AS {name}" for name, (_, value) in partials.items())
        merged = ", ".join(f"{function}({name}) AS {name}" for name, function in functions.items())
        events = f"(SELECT {slot}, _tile, _clock, {inputs} FROM {self._events} e)"
        tiles = f"(SELECT {slot}, _tile, {merged} FROM {events} e GROUP BY {slot}, _tile)"
        earlier = f"(SELECT {slot}, {merged} FROM {self._earlier(tiles, partials)} e GROUP BY {slot})"
        return f"SELECT {', '.join(results)} FROM {self._running(self._union(earlier, events, partials), functions)} r"

    def distinct(self, one: AggregateSpec) -> str:
        slot, value, limit = self._slot, f"_value_{one.position}", one.limit or 0
        events = f"(SELECT * FROM {self._events} e WHERE {value} IS NOT NULL)"
        # A tile with more values than the limit saturates every window that includes it.
        tiles = top(f"(SELECT DISTINCT {slot}, _tile, {value} FROM {events} e)", f"{slot}, _tile", value, limit)
        seen = self._union(self._earlier(tiles, [value]), events, [value])
        first = f"(SELECT {slot}, min(_clock) AS _clock, 1 AS _new FROM {seen} s GROUP BY {slot}, {value})"
        count = f"CAST(least(coalesce(_new, 0), {limit}) AS BIGINT)"
        return f"SELECT _row, {count} AS {value} FROM {self._running(first, {'_new': 'sum'})} r"

    def stddev(self, one: AggregateSpec) -> str:
        """Sums the distances from a `_base` that is one of the values, so that a large mean costs no precision."""
        slot, value, columns = self._slot, f"_value_{one.position}", ["_base", "_n", "_sum", "_squares"]

        def rebased(rows: str, group: str) -> str:
            first = f"first_value(_base) OVER (PARTITION BY {group} ORDER BY _clock, _base ROWS UNBOUNDED PRECEDING)"
            shift = "(r._base - _first)"
            return f"""(
                SELECT {group}, _clock, _first AS _base, _n, r._sum + _n * {shift} AS _sum,
                    r._squares + {shift} * (2 * r._sum + _n * {shift}) AS _squares
                FROM (SELECT *, {first} AS _first FROM {rows} r) r)"""

        events = f"""(
            SELECT {slot}, _tile, _clock, CAST({value} AS DOUBLE) AS _base, 1 AS _n, 0 AS _sum, 0 AS _squares
            FROM {self._events} e WHERE {value} IS NOT NULL)"""
        tiles = f"""(
            SELECT {slot}, _tile, _base, sum(_n) AS _n, sum(_sum) AS _sum, sum(_squares) AS _squares
            FROM {rebased(events, f"{slot}, _tile")} e GROUP BY {slot}, _tile, _base)"""
        rows = rebased(self._union(self._earlier(tiles, columns), events, columns), slot)
        variance = _finite("(_squares - _sum * (_sum / _n)) / nullif(_n - 1, 0)")
        sums = self._running(rows, dict.fromkeys(columns[1:], "sum"))
        scale = decimals.scale_of(self._type_of(one)) or 0
        return f"SELECT _row, sqrt(abs({variance})) / 1e{scale} AS {value} FROM {sums} r"

    def store_list(self, one: AggregateSpec, *, as_served: bool) -> str:
        """Stores the values of `last` or `most_frequent`."""
        engine, names, value, limit = self._engine, ", ".join(self._keys), f"_value_{one.position}", one.limit or 0
        ties = ", ".join(f"_input_{at}" for at in one.aligned) or value
        events = engine.store(f"""
            SELECT {names}, _clock, _event, {value},
                row_number() OVER (PARTITION BY {names} ORDER BY _event, {ties}) AS _position
            FROM {self._events} e WHERE {value} IS NOT NULL""")
        newest = newest_as_served if as_served else newest_by_event_time
        taken = newest(engine, self._keys, self._labels, events, one.among or limit)
        in_window = f"WHERE _event >= {_floor('_time', self._hop_us)} - {self._window_us}" if self._window_us else ""
        items = f"""(
            SELECT _row, {value}, -_position AS _rank
            FROM {taken} t JOIN {events} e USING ({names}, _position) {in_window})"""
        if one.among:
            counts = f"(SELECT _row, {value}, count(*) AS _n, min(_rank) AS _age FROM {items} i GROUP BY _row, {value})"
            items = top(counts, "_row", "_n DESC, _age", limit)
        item = f"CAST({value} AS {kind})" if (kind := NARROW_TYPES.get(self._type_of(one))) else value
        lists = f"SELECT _row, {engine.collect(item, '_rank')} AS _items FROM {items} i GROUP BY _row"
        result = engine.store(f"""
            SELECT l._row, coalesce(_items, {engine.array("")}) AS {value}
            FROM {self._labels} l LEFT JOIN ({lists}) r ON l._row = r._row""")
        engine.drop(events, taken)
        return result

    def _sum(self, one: AggregateSpec) -> tuple[dict[str, str], str, str]:
        """The columns to add up by name, and from their sums the result of `sum` and the dividend of `mean`."""
        kind, value = self._type_of(one), f"_value_{one.position}"
        if (scale := decimals.scale_of(kind)) is not None:
            high, low = f"_high_{one.position}", f"_low_{one.position}"
            total = self._engine.with_scale(decimals.exact_sum(f"coalesce({high}, 0)", f"coalesce({low}, 0)"), scale)
            terms = dict(zip((high, low), decimals.split(value), strict=True))
            return terms, total, f"{decimals.float_sum(high, low)} / 1e{scale}"
        if kind.startswith("Int"):
            total = f"try_cast(coalesce({value}, 0) AS BIGINT)"
            return {value: f"CAST({value} AS DECIMAL(38, 0))"}, total, f"CAST({value} AS DOUBLE)"
        if kind == "Float32":
            return {value: value}, _finite(f"coalesce({value}, 0)"), value
        # A partial sum can overflow although the total fits. As online, the terms are then added at a smaller scale.
        divided, divisor = f"_divided_{one.position}", f"{2.0**64:.17e}"
        total = f"coalesce({_finite(value)}, {divided} * {divisor})"
        return {value: value, divided: f"{value} / {divisor}"}, _finite(f"coalesce({total}, 0)"), total

    def _type_of(self, one: AggregateSpec) -> str:
        return self._spec.features[one.of or 0].type

    def _earlier(self, tiles: str, columns: Iterable[str]) -> str:
        """For each slot with labels, the rows of earlier slots whose tiles are in its window."""
        # They are in its block or the one before, which makes this an equijoin however long the history is.
        block_us = self._window_us + self._hop_us + _FUTURE_US
        slots = f"""
            SELECT DISTINCT {self._slot}, {_floor("_slot", block_us)} - _back AS _block
            FROM {self._labels} l CROSS JOIN (VALUES (0), ({block_us})) AS b(_back)"""
        chosen = [*(f"s.{name}" for name in [*self._keys, "_slot"]), *(f"t.{name}" for name in columns)]
        return f"""(
            SELECT {", ".join(chosen)} FROM ({slots}) s JOIN {tiles} t
            ON {same_keys(self._keys, "s", "t")} AND s._block = {_floor("t._slot", block_us)}
            AND t._slot < s._slot AND t._tile >= s._slot - {self._window_us})"""

    def _union(self, earlier: str, events: str, columns: Iterable[str]) -> str:
        """The events of each slot, preceded by the summary that it takes from earlier slots."""
        names = ", ".join([self._slot, *columns])
        return f"(SELECT {names}, _slot AS _clock FROM {earlier} e UNION ALL SELECT {names}, _clock FROM {events} e)"

    def _running(self, rows: str, functions: dict[str, str]) -> str:
        """For each label, a function of each column over the rows of its slot up to its time."""
        merged = f"""
            SELECT {self._slot}, _clock, CAST(NULL AS BIGINT) AS _row, {", ".join(functions)} FROM {rows} e UNION ALL
            SELECT {self._slot}, _time, _row, {", ".join("NULL" for _ in functions)} FROM {self._labels} l"""
        so_far = f"OVER (PARTITION BY {self._slot} ORDER BY _clock, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)"
        columns = ", ".join(f"{function}(m.{name}) {so_far} AS {name}" for name, function in functions.items())
        return f"(SELECT * FROM (SELECT _row, {columns} FROM ({merged}) m) m WHERE _row IS NOT NULL)"


def _floor(time: str, step: int) -> str:
    return f"({time} - ({time} % {step} + {step}) % {step})" if step else "CAST(0 AS BIGINT)"


def _finite(number: str) -> str:
    return f"CASE WHEN abs({number}) < CAST('Infinity' AS DOUBLE) THEN {number} END"
