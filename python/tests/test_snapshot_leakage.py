"""Snapshots that are dated by the start of their period are refused, and the printed delay removes the leak."""

import ast
import random
import re

import pandas as pd
import pytest

import stoa
from offline_support import append, create_table, definition_of
from training_support import Joiner, pins_of, view_of

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

KEYS = range(120)
HOUR = pd.Timedelta(hours=1)


def starts(first, every, zone="UTC"):
    return list(pd.date_range(first, periods=6, freq=every, tz=zone).tz_convert("UTC"))


DAYS = starts("2024-01-01", "D")


def purchases(times):
    """Each key buys once, in one of the periods after the first."""
    periods = [(times[1 + key % 4], times[2 + key % 4]) for key in KEYS]
    return [(start + (end - start) * (key + 0.5) / len(KEYS)).floor("us") for key, (start, end) in enumerate(periods)]


def snapshots(here, times_of, arrival=lambda _: None, keeps=lambda key, at: True):
    """A table that counts each period's purchases, and those as labels."""
    table = create_table(here, definition_of({"bought": "Int8"}))
    rows = [
        {"id": key, "bought": int(at == 1 + key % 4), "_event_time": time, "_arrival_time": arrival(time)}
        for key in KEYS
        for at, time in enumerate(times_of(key))
        if keeps(key, at)
    ]
    append(table, rows)
    bought = {times: purchases(times) for times in {tuple(times_of(key)) for key in KEYS}}
    labels = {"id": list(KEYS), "t": [bought[tuple(times_of(key))][key] for key in KEYS]}
    return view_of(table), pins_of(table), labels


def check_leak_and_remedy(joiner, tables, delay):
    assert joiner(*tables, strictly_before=True)["bought"].to_pylist() == [1] * len(KEYS)
    [leak] = joiner.leaks
    assert leak.startswith("possible label leakage in bought") and leak.endswith(f"={delay}) or more")
    assert 1 not in joiner(*tables, delay=delay)["bought"].to_pylist()
    assert joiner.leaks == []


def test_daily_snapshots(joiner, here):
    check_leak_and_remedy(joiner, snapshots(here, lambda _: DAYS), "1d")


@pytest.mark.parametrize(
    ("times", "delay"),
    [
        (("2024-01-01 10:11:12", "s"), "1s"),
        (("2024-01-01", "10min"), "10m"),
        (("2024-01-01", "h", "Asia/Kathmandu"), "1h"),
        (("2024-01-01", "6h"), "6h"),
        (("1960-01-01", "D"), "1d"),
        (("2024-01-01", "D", "Asia/Kolkata"), "1d"),
        (("2024-03-08", "D", "America/New_York"), "1d"),
        (("2024-10-25", "D", "Europe/Berlin"), "25h"),
        (("2024-01-01", "W-MON"), "7d"),
        (("2024-01-01", "MS"), "31d"),
        (("2024-01-01", "MS", "Pacific/Auckland"), "31d"),
        (("2022-01-01", "QS"), "92d"),
        (("2018-01-01", "YS"), "366d"),
    ],
    ids=str,
)
def test_other_periods_and_time_zones(here, times, delay):
    times = starts(*times)
    check_leak_and_remedy(Joiner(None), snapshots(here, lambda _: times), delay)


def test_each_key_at_its_own_midnight(here):
    check_leak_and_remedy(Joiner(None), snapshots(here, lambda key: [day + key % 9 * HOUR for day in DAYS]), "1d")


@pytest.mark.parametrize(("every", "delay"), [("D", "1d"), ("h", "1h")])
def test_only_periods_with_a_purchase_have_a_row(here, every, delay):
    times = starts("2024-01-01", every, "Asia/Tokyo")
    tables = snapshots(here, lambda _: times, keeps=lambda key, at: at == 1 + key % 4)
    check_leak_and_remedy(Joiner(None), tables, delay)


@pytest.mark.parametrize("hours", [22, 26])
def test_rows_that_arrive_around_the_end_of_their_day(here, hours):
    check_leak_and_remedy(Joiner(None), snapshots(here, lambda _: DAYS, lambda day: day + hours * HOUR), "1d")


def test_a_shorter_delay_still_leaks(here):
    joiner, months = Joiner(None), starts("2024-01-01", "MS")
    joiner(*snapshots(here, lambda _: months), delay="1d")
    assert joiner.report.rounded_times == {"bought": "31d"}


@pytest.mark.parametrize(
    ("times", "arrival"),
    [
        pytest.param(DAYS, lambda day: day + 2 * HOUR, id="arriving early in the day"),
        pytest.param(DAYS, lambda day: day + HOUR if day >= DAYS[3] else None, id="the same after a backfill"),
        pytest.param([day - pd.Timedelta(seconds=1) for day in DAYS], lambda _: None, id="dated by their end"),
        pytest.param([day + pd.Timedelta(minutes=127) for day in DAYS], lambda _: None, id="dated by their job"),
        pytest.param(starts("2024-01-31", "ME"), lambda _: None, id="dated by the month's last day"),
    ],
)
def test_honest_snapshots_are_quiet(here, times, arrival):
    joiner = Joiner(None)
    joiner(*snapshots(here, lambda _: times, arrival))
    assert joiner.leaks == []


@pytest.mark.parametrize("strictly_before", [False, True])
@pytest.mark.parametrize("times", [("2024-01-01", "MS"), ("2024-03-08", "D", "America/New_York")], ids=str)
def test_labels_at_the_times_of_the_snapshots_are_quiet(here, times, strictly_before):
    joiner, times = Joiner(None), starts(*times)
    view, pins, labels = snapshots(here, lambda _: times)
    joiner(view, pins, labels | {"t": [times[2 + key % 2] for key in KEYS]}, strictly_before=strictly_before)
    assert joiner.leaks == []


def leaks_in(joiner, here, rows, labels):
    """`rows` are backfilled, as (key, time, features). `labels` are (key, time)."""
    table = create_table(here, definition_of(dict.fromkeys(rows[0][2], "Int64")))
    append(table, [{"id": key, "_event_time": time, "_arrival_time": None} | values for key, time, values in rows])
    joiner(view_of(table), pins_of(table), {"id": [key for key, _ in labels], "t": [time for _, time in labels]})
    return bool(joiner.leaks)


@pytest.mark.parametrize(
    ("features", "leaks"),
    [
        pytest.param(lambda days: {"total": int(days > 0), "noise": random.getrandbits(9)}, False, id="at midnight"),
        pytest.param(lambda days: {"age": 30}, False, id="static"),
        pytest.param(lambda days: {"total": int(days >= 0), "shipped": int(days > 0)}, True, id="also the next day"),
        pytest.param(lambda days: {"noise": random.getrandbits(9)}, True, id="no evidence"),
    ],
)
def test_backfilled_snapshots_are_judged_by_the_row_that_a_label_changes(joiner, here, features, leaks):
    """`features` takes the days from the key's purchase to the row."""
    rows = [(key, day, features(at - 1 - key % 4)) for key in KEYS for at, day in enumerate(DAYS)]
    assert leaks_in(joiner, here, rows, list(enumerate(purchases(DAYS)))) == leaks


@pytest.mark.parametrize(
    ("own_events", "has_schedule", "leaks"),
    [(0, False, False), (150, False, True), (0, True, True)],
    ids=["effective dates", "a few labels have their own rows", "label times that say nothing"],
)
def test_rare_rows_leak_only_if_more_labels_meet_them_than_chance_explains(here, own_events, has_schedule, leaks):
    chance, day = random.Random(1), 24 * HOUR
    rows = [(key, DAYS[0] + at * day, {"price": at}) for key in KEYS for at in (0, *chance.sample(range(1, 99), 5))]

    def within(start):
        return start + (9 * HOUR if has_schedule else chance.randrange(1, 86_400) * HOUR / 3600)

    labels = [(chance.choice(KEYS), within(DAYS[0] + chance.randrange(99) * day)) for _ in range(2000)]
    labels += [(key, within(time)) for key, time, _ in chance.sample(rows, own_events)]
    assert leaks_in(Joiner(None), here, rows, labels) == leaks


@pytest.mark.parametrize("online", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_loaded_table_of_dates_is_refused_until_the_caller_chooses(define, online):
    group, view = define({"bought": "Int8"}, event_time="day", history=True, online=online)
    group.write(
        [{"id": key, "day": DAYS[at].date(), "bought": int(at == 1 + key % 4)} for key in KEYS for at in range(6)]
    )
    labels = pd.DataFrame({"id": KEYS, "t": purchases(DAYS)})
    with pytest.raises(stoa.Unaccepted, match="leakage in bought: .* snapshot") as refusal:
        view.training_set(labels, "t")
    assert [(one.kind, one.subject) for one in refusal.value.consequences] == [("label-leak", f"group {group.name}")]
    delay = ast.literal_eval(re.search("delay=({.*?})", str(refusal.value))[1])
    assert view.training_set(labels, "t", delay=delay, wait=False).to_pandas()["bought"].sum() == 0
    accepted = view.training_set(labels, "t", accept="label-leak", wait=False)
    assert accepted.to_pandas()["bought"].sum() == len(KEYS) and "rounded down to 1d: bought" in repr(accepted)
