"""Every form of a table means the same in every call that takes one, or is refused by all of them."""

import itertools
import json
import warnings
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import numpy as np
import pandas as pd
import polars as pl
import pyarrow.compute as pc
import pytest

import stoa
from input_forms import FORMS
from stoa._consequences import KINDS

NOON = datetime(2024, 3, 2, 12, 0, 0, 7, UTC)
UUIDS = [UUID(int=2**127 + 1), UUID(int=5)]
KEYS = {"user": "String", "number": "Int64", "day": "Date"}
# The type, the given values, and what they are stored as if that is something else. Each has a null as its third value.
COLUMNS = {
    "count": ("Int64", [7, -3]),
    "share": ("Float64", [0.5, -2.25]),
    "flag": ("Bool", [True, False]),
    "title": ("String", ["a\0b", "Größe"]),
    "device": ("String", UUIDS, [str(one) for one in UUIDS]),
    "utf8": ("String", [b"north", "ä".encode()], ["north", "ä"]),
    "born": ("Date", [date(1969, 12, 31), NOON.date()]),
    "seen": ("Timestamp", [NOON, NOON + timedelta(days=1)]),
    "ids": ("Array<Int64>", [[7, 8, 9], [1, 2]]),
    "vector": ("FixedArray<Float32, 2>", [[0.5, 1.0], [2.0, 3.0]]),
    "price": ("Decimal128(2)", [Decimal("19.90"), Decimal("-0.01")]),
    "blob": ("Binary", [b"\0\xff", b"x"]),
    "doc": ("Json", [{"a": 1}, {"a": 2}], ['{"a":1}', '{"a":2}']),
}
INPUTS = [name for name in COLUMNS if name not in ("price", "blob", "doc")]
# Expressions return no arrays and no dates.
ECHOES = {"ids": "list_extract(in_ids, 2)", "vector": "dot(in_vector, in_vector)", "born": "day(in_born)"}
STORED = {name: [*column[-1], None] for name, column in COLUMNS.items()}
ECHOED = {name: STORED[name] for name in INPUTS} | {"ids": [8, 2, None], "vector": [1.25, 13, None]}
ECHOED["born"] = [31, 2, None]
# Each of these calls takes up to a second.
FEW_FORMS = ["NumPy structured", "Arrow reader", "DuckDB pandas"]
SAMPLES = [
    pytest.param(FEW_FORMS, id="few"),
    pytest.param([name for name in FORMS if name not in FEW_FORMS], id="others", marks=pytest.mark.full),
]

_numbers = itertools.count(1)


def new_keys():
    numbers = [next(_numbers) for _ in range(3)]
    return {"user": [UUID(int=2**127 + one) for one in numbers], "number": numbers, "day": [NOON.date()] * 3}


def as_text(keys):
    return keys | {"user": [str(one) for one in keys["user"]]}


def given(prefix="", names=COLUMNS):
    return {prefix + name: [*COLUMNS[name][1], None] for name in names}


def found(table, prefix="", names=COLUMNS):
    """Arrow and Python objects give JSON with different spaces."""
    columns = {name: table[prefix + name].to_pylist() for name in names}
    if "doc" in columns:
        columns["doc"] = [text and json.dumps(json.loads(text), separators=(",", ":")) for text in columns["doc"]]
    return columns


class Lab:
    """A feature group, a logged view with inputs, and one method for each call. Each returns what has arrived."""

    def __init__(self, client):
        def types(prefix, names=COLUMNS):
            return {prefix + name: COLUMNS[name][0] for name in names}

        entity = stoa.Entity("forms_visit", keys=KEYS)
        features = [stoa.Feature(*feature) for feature in types("").items()]
        group = stoa.FeatureGroup(
            "rows", project="forms", entity=entity, features=features, event_time="at", history=True
        )
        common = {"project": "forms", "entities": [entity]}
        stored = stoa.FeatureView("stored", features=[group], **common)
        echo = stoa.FeatureView(
            "echo",
            features=[group["count"]],
            inputs=types("in_", INPUTS),
            on_demand=[stoa.OnDemandFeature(f"echo_{name}", ECHOES.get(name, f"in_{name}")) for name in INPUTS],
            **common,
        )
        logging = stoa.Logging(predictions=types("out_"), entities=["forms_buyer"])
        logged = stoa.FeatureView("logged", features=[group["count"]], logging=logging, **common)
        buyer = stoa.Entity("forms_buyer", keys={"buyer": "String"})
        client.apply(stoa.Project("forms"), entity, buyer, group, stored, echo, logged)
        self.client, self.definition, self.group = client, group, client.group(group)
        self.stored, self.echo, self.logged = map(client.view, (stored, echo, logged))
        self.group.history.flush()
        self.writer, self.logger, self.keys = self.group.buffered_writer(), self.logged.logger(), self.written()
        self.answer = self.logged.get(as_text(self.keys), max_age=0, timeout=60)

    def written(self):
        keys = new_keys()
        self.group.write(as_text(keys) | {"at": [NOON] * 3, "count": [1, 2, 3]})
        return keys

    def read(self, keys):
        return self.stored.get(keys, max_age=0, timeout=60).to_arrow()

    def write(self, form, columns):
        keys = new_keys()
        self.group.write(form(keys | {"at": [NOON] * 3} | columns("")))
        return found(self.read(as_text(keys)))

    def buffered_write(self, form, columns):
        keys = new_keys()
        self.writer.write(form(keys | {"at": [NOON] * 3} | columns("")))
        self.writer.flush()
        return found(self.read(as_text(keys)))

    def backfill(self, form, columns):
        keys = new_keys()
        self.group.history.backfill(form(keys | {"at": [NOON] * 3} | columns("")), progress=False)
        return found(
            self.stored.training_set(as_text(keys) | {"at": NOON}, "at", accept="label-leak", wait=False).to_arrow()
        )

    def inputs(self, form, columns):
        answer = self.echo.get(as_text(self.keys), inputs=form(columns("in_", INPUTS)), timeout=60)
        return found(answer.to_arrow(), "echo_", INPUTS)

    def labels(self, form, columns):
        labels, name = form(self.keys | {"at": [NOON] * 3} | columns("in_", INPUTS)), f"set{next(_numbers)}"
        rows = self.echo.training_set(labels, "at", name=name, accept="label-leak").to_arrow()
        saved = self.client.training_set(f"forms/{name}").to_arrow()
        self.client.drop_training_set(f"forms/{name}")
        assert rows["count"].to_pylist() == saved["count"].to_pylist() == [1, 2, 3]
        assert found(saved, "echo_", INPUTS) == found(rows, "echo_", INPUTS)
        return found(rows, "echo_", INPUTS)

    def log(self, request, predictions, answer=None, **options):
        assert self.logger.log(answer or self.answer, request, predictions, **{"keys": {"buyer": None}} | options)

    def predictions(self, form, columns):
        self.log("predictions", in_order(form(columns("out_"))))

    def get(self, form):
        return self.read(form(self.keys))["count"].to_pylist()

    def delete(self, form):
        return self.remove(lambda keys: self.group.delete(form(keys)))

    def buffered_delete(self, form):
        return self.remove(lambda keys: (self.writer.delete(form(keys)), self.writer.flush()))

    def forget(self, form):
        return self.remove(lambda keys: self.client.forget("forms_visit", form(keys)))

    def remove(self, call):
        keys = self.written()
        call({name: values[:2] for name, values in keys.items()})
        return self.read(as_text(keys))["count"].to_pylist()


def in_order(table):
    """The index of predictions must fit that of the keys."""
    is_numbered = isinstance(table, pd.DataFrame) and table.index.nlevels == 1
    return table.reset_index(drop=True) if is_numbered else table


@pytest.fixture(scope="module")
def lab(client):
    lab = Lab(client)
    with lab.writer, lab.logger:
        yield lab
    # The archiver would keep polling the histories.
    with warnings.catch_warnings(action="ignore"):
        client.apply(stoa.Project("forms"), replace(lab.definition, history=None), delete=True, accept=KINDS)


def check_forms(call, names, expected):
    """Reports all forms that fail."""
    wrong = []
    for name in names:
        try:
            result = call(FORMS[name])
        except (stoa.InvalidInput, pytest.fail.Exception) as error:
            result = error
        if result != expected:
            wrong.append(f"{name}: {result!r}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("call", ["write", "buffered_write", "inputs"])
def test_values_arrive_from_every_form(lab, call):
    expected = ECHOED if call == "inputs" else STORED
    check_forms(lambda form: getattr(lab, call)(form, given), FORMS, expected)


@pytest.mark.full
@pytest.mark.parametrize("names", SAMPLES)
@pytest.mark.parametrize("call", ["backfill", "labels"])
def test_values_reach_history_from_every_form(lab, call, names):
    expected = ECHOED if call == "labels" else STORED
    check_forms(lambda form: getattr(lab, call)(form, given), names, expected)


def test_predictions_are_logged_from_every_form(lab):
    for name, form in FORMS.items():
        lab.log(name, in_order(form(given("out_"))), model="forms")
    lab.logger.flush()
    log = lab.logged.log.read(model="forms").to_arrow().sort_by("log_position")
    logged = {name: found(log.filter(pc.field("request_id") == name), "out_") for name in FORMS}
    assert logged == dict.fromkeys(FORMS, STORED)


@pytest.mark.full
@pytest.mark.parametrize("call", ["get", "delete", "buffered_delete"])
def test_keys_find_their_rows_from_every_form(lab, call):
    check_forms(getattr(lab, call), FORMS, [1, 2, 3] if call == "get" else [None, None, 3])


@pytest.mark.full
@pytest.mark.parametrize("names", [pytest.param(FEW_FORMS[1:2], id="few"), pytest.param(FORMS, marks=pytest.mark.full)])
def test_keys_are_erased_from_every_form(lab, names):
    check_forms(lab.forget, names, [None, None, 3])


@pytest.mark.full
@pytest.mark.parametrize("names", SAMPLES)
def test_outcomes_find_their_requests_from_every_form(lab, names):
    requests, model = new_keys()["user"], f"model{next(_numbers)}"
    for request in requests:
        lab.log(request, None, shown=[0], model=model, keys={"buyer": request})
    lab.logger.flush()
    clicked = requests[1:]
    outcomes = {"request_id": clicked, "buyer": clicked, "when": [datetime.now(UTC)] * 2, "clicks": [5, 6]}

    def clicks(form):
        rows = lab.logged.log.training_set(form(outcomes), "when", defaults={"clicks": 0}, model=model)
        return rows.to_arrow().sort_by("request_id")["clicks"].to_pylist()

    check_forms(clicks, names, [0, 5, 6])


@pytest.mark.full
@pytest.mark.parametrize("call", ["write", "buffered_write", "backfill", "inputs", "labels", "predictions"])
@pytest.mark.parametrize(("name", "items"), [("ids", [7, None, 9]), ("vector", [0.5, None])])
def test_a_null_item_is_refused_from_every_form(lab, call, name, items):
    def columns(prefix, names=COLUMNS):
        return given(prefix, names) | {prefix + name: [items, *COLUMNS[name][1]]}

    def is_refused(form):
        with pytest.raises(stoa.InvalidInput, match=name):
            getattr(lab, call)(form, columns)

    # There, pyarrow has turned the null into NaN, which is a float.
    forms = [form for form in FORMS if (form, name) != ("pandas from Arrow", "vector")]
    check_forms(is_refused, FEW_FORMS if call in ("backfill", "labels") else forms, None)


@pytest.mark.parametrize("call", ["write", "inputs", "labels", "predictions"])
@pytest.mark.parametrize(
    ("name", "column"),
    [
        ("count", np.array([1, 2, 3], "timedelta64[ns]")),
        ("count", np.array([1, 2, 2**24], "float32")),
        ("count", [1, 2, 2.5]),
        ("title", pd.DataFrame({"a": ["x"] * 3, "b": ["y"] * 3, "c": ["z"] * 3})),
        ("title", {"a", "b", "c"}),
        ("title", [1, 2, 3]),
        ("born", [NOON] * 3),
        ("seen", [True] * 3),
        ("vector", [[1e39, 0.0]] * 3),
    ],
)
def test_what_does_not_fit_is_refused_by_every_call(lab, call, name, column):
    with pytest.raises(stoa.InvalidInput):
        getattr(lab, call)(dict, lambda prefix, names=COLUMNS: given(prefix, names) | {prefix + name: column})


@pytest.mark.parametrize("call", ["write", "inputs", "labels"])
def test_other_types_are_converted_alike_by_every_call(lab, call):
    midnight = datetime(2024, 3, 2, tzinfo=UTC)
    others = {
        "count": ([True, False, None], [1, 0, None]),
        "share": (np.array([[1], [2], [3]], ">i4"), [1, 2, 3]),
        "flag": ([1, 0.0, Decimal(1)], [True, False, True]),
        "born": (
            [20240302, 20240314, None],
            [NOON.date(), date(2024, 3, 14), None] if call == "write" else [2, 14, None],
        ),
        "seen": ([NOON.date(), NOON, pd.NaT], [midnight, NOON, None]),
    }

    def columns(prefix, names=COLUMNS):
        return given(prefix, names) | {prefix + name: values for name, (values, _) in others.items()}

    result = getattr(lab, call)(dict, columns)
    assert {name: result[name] for name in others} == {name: values for name, (_, values) in others.items()}


def test_a_series_is_logged_only_on_the_rows_of_its_index(lab):
    frame = pd.DataFrame(as_text(lab.keys), index=[2, 0, 1])
    scores = pd.Series([0.1, 0.3, 0.2], frame.index)
    for keys in frame, dict(frame.items()) | {"day": NOON.date()}:
        answer = lab.logged.get(keys, timeout=60)
        lab.log("r", {"out_share": scores}, answer)
        for predictions in {"out_share": scores.sort_values()}, scores.sort_values().to_frame("out_share"):
            with pytest.raises(stoa.InvalidInput, match="different indexes"):
                lab.log("r", predictions, answer)
        with pytest.raises(stoa.InvalidInput, match="not index labels"):
            lab.log("r", {"out_share": scores}, answer, shown=scores.nlargest(1).index)
    filtered = lab.logged.get(dict(frame.set_axis([4, 8, 6]).items()), timeout=60)
    assert list(filtered.to_pandas().index) == [0, 1, 2]
    lab.log("r", {"out_share": pd.Series([0.1, 0.3, 0.2], filtered.to_pandas().index)}, filtered)
    ranked = pd.Series([0.1, 0.3, 0.2], lab.answer.to_pandas().index).sort_values()
    with pytest.raises(stoa.InvalidInput, match="an array in the order of the answer"):
        lab.log("r", {"out_share": ranked})
    with pytest.raises(stoa.InvalidInput, match="a named index"):
        lab.log("r", {"out_share": pd.Series([0.1, 0.3, 0.2], pd.Index([7, 8, 9], name="number"))})
    lab.log("r", {"out_share": ranked.sort_index()}, model="sorted")
    for one_row in [0.5], pl.Series([0.5]), pd.Series([0.5]):
        with pytest.raises(stoa.InvalidInput, match="1 value for 3 rows"):
            lab.log("r", {"out_share": one_row})
    with pytest.raises(stoa.InvalidInput, match="no prediction 0"):
        lab.log("r", pd.DataFrame(np.ones((3, 2))))
    lab.logger.flush()
    log = lab.logged.log.read(model="sorted").to_arrow().sort_by("log_position")
    assert log["out_share"].to_pylist() == [0.1, 0.3, 0.2]
