"""A Delta table changes at random and is synced every night. Serving and training then equal its valid rows, and the
report and data health name exactly the columns and the number of rows that differ."""

import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from support import table_problems

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

KEYS = range(12)
# Column a is never dropped, and has a check. Values above 127 do not fit b. The feature group starts without d.
TYPES = {"a": "Int64", "b": "Int8", "c": "Int64", "d": "Int64"}
MODES = {"replace": {"replace": True}, "changes": {"changes": True}, "offline": {"changes": True}}
MODES = {mode: options | {"accept": ["delete-rows", "clear-features"]} for mode, options in MODES.items()}


def now():
    return datetime.now(UTC)


class Table:
    """The table at `t` with a copy of its rows, and the actions of a night."""

    def __init__(self, chosen):
        self.chosen, self.limit = chosen, 1000
        self.is_timed, has_feed = chosen.random() < 0.7, chosen.random() < 0.6
        self.columns, self.features = ["a", "b", "c"], ["a", "b", "c"]
        self.rows = {key: self.new_row() for key in KEYS[:8]}
        write_deltalake("t", self.arrow(self.rows), configuration={"delta.enableChangeDataFeed": str(has_feed).lower()})

    def new_row(self):
        values = {name: self.chosen.choice([None, *range(9)]) for name in self.columns}
        return values | {"a": self.chosen.randrange(100), "at": now()}

    def arrow(self, rows):
        fields = [("id", pa.int64()), *((name, pa.int64()) for name in self.columns)]
        schema = pa.schema(fields + [("at", pa.timestamp("us", "UTC"))] * self.is_timed)
        return pa.Table.from_pylist([row | {"id": key} for key, row in rows.items()], schema)

    def is_valid(self, row, mode):
        fails_check = mode != "replace" and row["a"] >= self.limit
        overflows = "b" in self.columns and "b" in self.features and (row["b"] or 0) > 127
        return not (fails_check or overflows or (self.is_timed and row["at"] > now()))

    def some_keys(self):
        """Key 0 stays, so that the table always has a valid row."""
        return self.chosen.sample(KEYS[1:], self.chosen.randint(1, 3))

    def invalid_keys(self):
        return [key for key, row in self.rows.items() if not self.is_valid(row, "changes")]

    def merge(self, rows):
        self.rows |= rows
        if rows:
            merger = DeltaTable("t").merge(self.arrow(rows), "t.id = s.id", source_alias="s", target_alias="t")
            merger.when_matched_update_all().when_not_matched_insert_all().execute()

    def remove(self, keys):
        self.rows = {key: row for key, row in self.rows.items() if key not in keys}
        DeltaTable("t").delete(f"id IN ({', '.join(map(str, [-1, *keys]))})")

    def upsert(self):
        self.merge({key: self.new_row() for key in self.some_keys()})

    def delete(self):
        self.remove(self.some_keys())

    def add_bad_rows(self):
        faults = [{"a": self.limit}, {"b": 200}, {"at": now() + timedelta(days=1)}]
        self.merge({key: self.new_row() | self.chosen.choice(faults) for key in self.some_keys()})

    def fix_bad_rows(self):
        self.merge({key: self.new_row() for key in self.invalid_keys() if self.chosen.random() < 0.8})

    def delete_bad_rows(self):
        self.remove(self.invalid_keys())

    def relax_check(self):
        self.limit += 1

    def toggle_column(self):
        name = self.chosen.choice("bcd")
        self.columns = sorted(set(self.columns) ^ {name})
        self.rows = {key: row | {name: self.chosen.randrange(9)} for key, row in self.rows.items()}
        self.overwrite()

    def add_feature(self):
        self.features = list(TYPES)

    def overwrite(self):
        write_deltalake("t", self.arrow(self.rows), mode="overwrite", schema_mode="overwrite")

    def compact(self):
        DeltaTable("t").optimize.compact()

    def change(self):
        """Returns the names of its actions. One night in five is idle."""
        actions = 2 * ["upsert", "delete", "add_bad_rows", "toggle_column"]
        actions += ["fix_bad_rows", "delete_bad_rows", "relax_check", "add_feature", "overwrite", "compact"]
        names = self.chosen.choices(actions, k=self.chosen.choice([0, 2, 3, 4, 5]))
        for name in names:
            getattr(self, name)()
        return names


def define_groups(client, name, table, modes):
    """A feature group for each mode, and a view of each feature as MODE_FEATURE."""
    entity, groups = stoa.Entity(name, keys={"id": "Int64"}), {}
    for mode in modes:
        features = [stoa.Feature(feature, TYPES[feature]) for feature in table.features]
        group = stoa.FeatureGroup(f"{name}_{mode}", project="p", entity=entity, features=features, history=True)
        # A failing check refuses a replacement as a whole.
        checks = [stoa.Check("plausible", f"a < {table.limit}")] * (mode != "replace")
        groups[mode] = replace(group, event_time="at" if table.is_timed else None, checks=checks)
    if "offline" in groups:
        groups["offline"] = replace(groups["offline"], online=False)
    shown = [
        replace(group[feature], as_=f"{mode}_{feature}") for mode, group in groups.items() for feature in table.features
    ]
    version = 10 * len(modes) + len(table.features)
    view = stoa.FeatureView(name, version=version, project="p", entities=[entity], features=shown)
    client.apply(entity, *groups.values(), view)
    return {mode: client.group(group) for mode, group in groups.items()}, client.view(view)


def sync_nights(client, seed, nights, modes):
    table, name = Table(random.Random(seed)), f"synced{seed}"
    supplied, actions = set(), []
    for night in range(nights):
        actions.append(table.change() if night else [])
        groups, view = define_groups(client, name, table, modes)

        def sync(mode, groups=groups):
            report = groups[mode].write("t", on_bad="skip", ignore_unknown=True, progress=False, **MODES[mode])
            return report, table_problems(client, groups[mode])

        with ThreadPoolExecutor() as pool:
            results = dict(zip(modes, pool.map(sync, modes), strict=True))
        labels = {"id": list(KEYS), "at": [now()] * len(KEYS)}
        trained = {
            row["id"]: row for row in view.training_set(labels, time="at", progress=False).to_arrow().to_pylist()
        }
        supplied |= set(table.columns) & set(table.features)
        lost = sorted(supplied - set(table.columns))
        for mode, (report, problems) in results.items():
            where = f"seed {seed}, {mode}, after {actions}: {report}"
            invalid = {key for key, row in table.rows.items() if not table.is_valid(row, mode)}
            causes = [f"no longer has a column for {', '.join(lost)},"] * bool(lost)
            causes += [f"has {len(invalid)} invalid row"] * bool(invalid)
            if any("removed key" in problem for problem in problems):
                # Without online rows, a load cannot tell that a feature which the table never had has no other writer.
                assert mode == "offline" and lost and set(table.features) - supplied, where
                modes.remove(mode)
                continue
            notes = [note for note in report.notes if "differs from the input" in note]
            for said in (notes, problems):
                assert len(said) == len(causes) and all(map(str.__contains__, said, causes, strict=True)), (
                    said,
                    causes,
                    where,
                )
            assert bool(report.warning) == bool(causes), where

            def expected(key, mode=mode, lost=lost):
                row, frozen = table.rows.get(key, {}), lost * (mode != "replace" and key in table.rows)
                return {of: row.get(of) if of in table.columns else None for of in table.features if of not in frozen}

            # A replacement removes the keys of invalid rows, and changes leave them as they were.
            for key in set(KEYS) - invalid:
                assert {of: trained[key][f"{mode}_{of}"] for of in expected(key)} == expected(key), (key, where)
            if mode != "offline":
                served = {row["id"]: row for batch in groups[mode].scan() for row in batch.to_pylist()}
                assert set(served) - invalid == set(table.rows) - invalid, where
                for key in set(served) - invalid:
                    assert {of: served[key][of] for of in expected(key)} == expected(key), (key, where)


@pytest.mark.full
def test_a_few_nights_of_random_changes(client):
    sync_nights(client, 0, 4, ["replace", "changes"])


@pytest.mark.full
@pytest.mark.parametrize("seed", range(1, 7))
def test_many_nights_of_random_changes(client, seed):
    sync_nights(client, seed, 12, list(MODES))
