"""The sales day's checks accept what a correct cluster may return, and nothing else. Times here are in seconds."""

import numpy as np
import pandas as pd
import pytest

from sales_day import checks, feature_log, figures, shop
from sales_day.model import ORDER, SECOND, Model, Rows, Span
from sales_day.rankers import RECORD, Recording
from sales_day.record import Phase, Record, switch_of

CUSTOMER, OVERWRITTEN, PRODUCT = 7, 8, 3
BRAND, PRICE = shop.brand(np.array(PRODUCT)), shop.price(np.array(PRODUCT))
ORDERS = np.array(
    [(0, 100 * SECOND, CUSTOMER, PRODUCT, BRAND, 10), (1, 200 * SECOND, CUSTOMER, PRODUCT, BRAND, 5)], ORDER
)
NO_ORDER = {"count": np.nan, "total": np.nan, "sales_1m": np.nan}
FIRST_ORDER = {"count": 1, "total": 10}
ABSENT = dict.fromkeys(shop.PERSONAL, np.nan)


def model(*erased):
    """A bad load, its rollback, an erasure, a faulty job and a restore take 10 s each, from 300 s on."""
    commands = (Span(at * SECOND, (at + 10) * SECOND) for at in (300, 400, 500, 600, 700))
    return Model(ORDERS, np.array(erased), np.array([OVERWRITTEN]), *commands)


def read(at, count=2, total=15, load=shop.GOOD_LOAD, customer=CUSTOMER, **changes):
    values = shop.profile(np.array(customer), load) | {"price": PRICE, "sales_1m": 0}
    values["headroom"] = values["budget"] - PRICE
    for names in shop.TOTALS.values():
        values |= zip(names, (count, total), strict=True)
    columns = {name: np.array([value], "float32") for name, value in (values | changes).items()}
    return Rows(*(np.array([one]) for one in (customer, PRODUCT, at * SECOND, at * SECOND + 1)), columns)


def wrong(rows):
    return {name for name, verdict in model(CUSTOMER).check(rows).items() if not verdict.right.all()}


@pytest.mark.parametrize(
    "rows",
    [
        read(50, **NO_ORDER),
        read(159, **FIRST_ORDER, sales_1m=1),
        read(201, **FIRST_ORDER),
        read(201, sales_1m=1),
        read(280),
        read(280, customer=shop.GUEST, **ABSENT),
        *(read(at, load=shop.BAD_LOAD) for at in (305, 350, 405)),
        *(read(at) for at in (305, 405, 450, 505)),
        *(read(at, **ABSENT) for at in (505, 550)),
    ],
)
def test_the_model_accepts_either_side_of_a_concurrent_change(rows):
    assert not wrong(rows)


@pytest.mark.parametrize("feature", shop.FEATURES)
def test_every_feature_is_checked(feature):
    for value in (read(280).values[feature][0] + 1, np.nan):
        assert feature in wrong(read(280, **{feature: value}))


@pytest.mark.parametrize(
    ("rows", "feature"),
    [
        pytest.param(read(280, count=3, total=20), "orders_1d", id="duplicate counted"),
        pytest.param(read(280, **FIRST_ORDER), "brand_orders_1d", id="order lost"),
        pytest.param(read(199), "sales_1d", id="order from the future"),
        pytest.param(read(161, **FIRST_ORDER, sales_1m=1), "sales_1m", id="window did not move"),
        pytest.param(read(350), "budget", id="load not served"),
        pytest.param(read(450, load=shop.BAD_LOAD), "budget", id="not rolled back"),
        pytest.param(read(450, **ABSENT), "budget", id="row lost"),
        pytest.param(read(550), "spend_1d", id="not erased"),
        pytest.param(read(280, customer=shop.GUEST), "budget", id="guest has a row"),
    ],
)
def test_the_model_rejects(rows, feature):
    assert feature in wrong(rows)


def test_only_the_faulty_job_s_customers_are_bad_until_the_restore():
    def accepted(customer, load):
        reads = {at: read(at, load=load, customer=customer) for at in (550, 605, 650, 705, 750)}
        return [at for at, rows in reads.items() if model().check(rows)["budget"].right.all()]

    assert accepted(OVERWRITTEN, shop.BAD_LOAD) == [605, 650, 705]
    assert accepted(OVERWRITTEN, shop.GOOD_LOAD) == [550, 605, 705, 750]
    assert accepted(CUSTOMER, shop.BAD_LOAD) == []


def test_the_log_must_have_each_sampled_row_once_unless_it_was_dropped_or_erased():
    records = np.zeros(3, RECORD)
    records["due"] = records["sent"] = records["done"] = np.array([100, 101, 600]) * SECOND
    records["sampled"] = 1, 0, 1
    requests = np.array([[CUSTOMER, *range(shop.CANDIDATES)]])
    log = feature_log.shown_rows(Recording("Rust", requests, records))

    def failed(logged, *erased, dropped=0):
        return feature_log.compare(logged, [Recording("Rust", requests, records, dropped)], model(*erased)).failed

    assert (len(log), failed(log)) == (20, 0)
    assert (failed(log[3:]), failed(log[3:], dropped=2), failed(log[3:], dropped=3)) == (3, 1, 0)
    assert failed(log.assign(price=1), dropped=20) == 20
    assert failed(pd.concat([log, log[:1]])) == 1
    assert failed(pd.concat([log, log[:1].assign(request_id="not sampled")])) == 1
    assert (failed(log, CUSTOMER), failed(log[10:], CUSTOMER), failed(log[11:], CUSTOMER)) == (10, 0, 1)


def test_a_training_set_may_differ_only_by_a_concurrent_order_or_an_erasure():
    def passes(served, trained, *erased):
        check = checks.Check("")
        checks.compare_training(check, model(*erased), served, trained)
        return check.passed()

    before, after = read(201, **FIRST_ORDER), read(201, sales_1m=1)
    assert passes(before, before) and passes(before, after) and not passes(after, before)
    assert not passes(read(280, **FIRST_ORDER), read(280))
    assert not passes(read(350, load=shop.BAD_LOAD), read(350))
    assert passes(read(280), read(280, **ABSENT), CUSTOMER) and not passes(read(280), read(280), CUSTOMER)


def test_late_reads_fail_and_an_order_that_is_never_seen_is_not_fresh():
    records = np.zeros(4, RECORD)
    records["due"], records["done"] = np.array([[100, 101, 102, 103], [101, 104, 103, 104]]) * SECOND
    records["failed"][3] = 1
    records["values"][1:3, PRODUCT, shop.FEATURES.index("sales_1d")] = 1
    recording, empty = Recording("Rust", np.empty(0), records), np.empty(0)
    phases = [Phase("", Span(0, 600 * SECOND), {})]
    record = Record(shop.Shop(10), phases, model(), [recording], 0, empty, empty, empty)
    assert checks.reads(record).times == [101 * SECOND, 103 * SECOND]
    assert figures.freshness(recording, ORDERS).ms.tolist() == [3_000, np.inf]


def test_the_first_read_of_a_bad_row_marks_the_switch():
    records = np.zeros(3, RECORD)
    records["done"] = np.array([301, 304, 309]) * SECOND
    records["values"][1:, :, shop.FEATURES.index("budget")] = read(0, load=shop.BAD_LOAD).values["budget"]
    recording = Recording("Rust", np.array([[CUSTOMER]]), records)
    assert switch_of(model().bad_load, [recording]) == Span(303 * SECOND, 304 * SECOND)


def test_a_replica_that_differs_or_is_missing_fails(monkeypatch):
    monkeypatch.setattr(checks, "DIGEST_ATTEMPTS", 1)
    check = checks.replicas(lambda: {"1": ["a"] * 3, "2": ["a", "a", "b"], "3": ["a"] * 2})
    assert (check.checked, check.failed, check.examples) == (3, 2, ["partition 2"])
