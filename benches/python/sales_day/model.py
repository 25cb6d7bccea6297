"""Computes what a read may return from what the harness sent. It uses no Stoa code. Times are in microseconds."""

import time
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from . import shop
from .shop import Array

SECOND = 1_000_000
# A read that lacks an older order is wrong, not merely stale.
ORDER_DELAY_MAX = 15 * SECOND
# How long a local replica may take to apply a command that has returned.
REPLICA_LAG_MAX = SECOND
# Cluster time, which moves the windows, can differ this much from the machine's clock.
CLOCK_SKEW_MAX = SECOND // 20
WINDOW, HOP = 60 * SECOND, 5 * SECOND
# An order is sent at `at`, with an event time this much earlier. A training set by event time would count it too soon.
ORDER_AGE = 3 * SECOND
ORDER = np.dtype([(name, "i8") for name in ("order_id", "at", "customer_id", "product_id", "brand_id", "amount")])


def now() -> int:
    return time.time_ns() // 1_000


class Span(NamedTuple):
    start: int
    end: int


@dataclass(frozen=True)
class Rows:
    """Rows of the view, each read between `sent` and `done`. A missing value is NaN."""

    customer: Array
    product: Array
    sent: Array
    done: Array
    values: dict[str, Array]

    def describe(self, row: int, feature: str) -> str:
        keys = f"customer {self.customer[row]}, product {self.product[row]}"
        return f"{feature} = {self.values[feature][row]} for {keys} at {self.done[row]}"


class Verdict(NamedTuple):
    right: Array
    settled: Array
    """No write or window boundary was concurrent with the read, so only one value is right."""


def key_of(group: str, customer: Array, product: Array, brand: Array) -> Array:
    keys: dict[str, Array] = {"customer_orders": customer, "brand_orders": customer * shop.BRANDS + brand}
    return keys.get(group, product)


class Ledger:
    """Each key's orders. They share a Kafka partition, so a read must see a prefix of them."""

    def __init__(self, group: str, orders: Array) -> None:
        self.keys = key_of(group, orders["customer_id"], orders["product_id"], orders["brand_id"])
        by_key = np.argsort(self.keys, kind="stable")
        self._times, self._stride = orders["at"].copy(), len(orders) + 1
        self._index = self.keys[by_key] * self._stride + by_key
        self._sums = np.concatenate([[0], orders["amount"][by_key].cumsum()])

    def count(self, keys: Array, before: Array | int) -> Array:
        return self._position(keys, np.searchsorted(self._times, before)) - self._position(keys, 0)

    def total(self, keys: Array, count: Array) -> Array:
        """The amount of each key's first `count` orders."""
        first = self._position(keys, 0)
        return np.asarray(self._sums[first + count] - self._sums[first])

    def _position(self, keys: Array, order: Array | np.intp | int) -> Array:
        return np.asarray(np.searchsorted(self._index, keys * self._stride + order))


@dataclass
class Model:
    orders: Array
    erased: Array
    overwritten: Array
    bad_load: Span
    rollback: Span
    erasure: Span
    faulty_job: Span
    restore: Span

    def __post_init__(self) -> None:
        self.ledgers = {group: Ledger(group, self.orders) for group in shop.TOTALS}

    def check(self, rows: Rows) -> dict[str, Verdict]:
        """A verdict for each feature."""
        values, always = rows.values, np.ones(len(rows.customer), bool)
        profile = self._or_absent(rows, shop.PROFILE, self._profile(rows))
        verdicts = dict.fromkeys(shop.PROFILE, profile)
        for group, names in shop.TOTALS.items():
            totals = self._totals(rows, group)
            verdicts |= dict.fromkeys(
                names, self._or_absent(rows, names, totals) if names[0] in shop.PERSONAL else totals
            )
        return verdicts | {
            "price": Verdict(values["price"] == shop.price(rows.product), always),
            "sales_1m": self._last_minute(rows, verdicts["sales_1d"]),
            "headroom": Verdict(same(values["headroom"], values["budget"] - values["price"]), profile.settled),
        }

    def _profile(self, rows: Rows) -> Verdict:
        def is_from(load: int) -> Array:
            expected = shop.profile(rows.customer, load)
            return np.asarray(np.all([rows.values[name] == expected[name] for name in expected], axis=0))

        overwritten = np.isin(rows.customer, self.overwritten)
        may_be_good = ~(
            _must_be_between(rows, self.bad_load, self.rollback)
            | overwritten & _must_be_between(rows, self.faulty_job, self.restore)
        )
        may_be_bad = _may_be_between(rows, self.bad_load, self.rollback)
        may_be_bad |= overwritten & _may_be_between(rows, self.faulty_job, self.restore)
        right = may_be_good & is_from(shop.GOOD_LOAD) | may_be_bad & is_from(shop.BAD_LOAD)
        return Verdict(right, may_be_good != may_be_bad)

    def _totals(self, rows: Rows, group: str) -> Verdict:
        ledger, keys = self.ledgers[group], key_of(group, rows.customer, rows.product, shop.brand(rows.product))
        count, total = (rows.values[name] for name in shop.TOTALS[group])
        least, most = ledger.count(keys, rows.sent - ORDER_DELAY_MAX), ledger.count(keys, rows.done)
        prefix = np.nan_to_num(count).clip(least, most).astype("int64")
        matches = (count == prefix) & (total == ledger.total(keys, prefix).astype("float32"))
        return Verdict(np.where(prefix == 0, np.isnan(count) & np.isnan(total), matches), least == most)

    def _last_minute(self, rows: Rows, daily: Verdict) -> Verdict:
        def in_window(at: Array) -> Array:
            expired = self.ledgers["product_sales"].count(rows.product, (at - WINDOW) // HOP * HOP + ORDER_AGE)
            return np.asarray(np.maximum(rows.values["sales_1d"] - expired, 0))

        # A replica takes its time from its log, so its windows lag as its rows do.
        early, late = in_window(rows.sent - REPLICA_LAG_MAX), in_window(rows.done + CLOCK_SKEW_MAX)
        seen = rows.values["sales_1m"]
        return Verdict(same(seen, early) | same(seen, late), daily.settled & same(early, late))

    def _or_absent(self, rows: Rows, names: tuple[str, ...], present: Verdict) -> Verdict:
        """Guests and erased customers have no row."""
        erased = np.isin(rows.customer, self.erased)
        must = (rows.customer == shop.GUEST) | erased & _must_see(rows, self.erasure)
        may = must | erased & _may_see(rows, self.erasure)
        absent = np.all([np.isnan(rows.values[name]) for name in names], axis=0)
        return Verdict(may & absent | ~must & present.right, must | ~may & present.settled)


def same(left: Array, right: Array) -> Array:
    return np.asarray((left == right) | np.isnan(left) & np.isnan(right))


def _may_see(rows: Rows, command: Span) -> Array:
    return rows.done >= command.start


def _must_see(rows: Rows, command: Span) -> Array:
    return rows.sent > command.end + REPLICA_LAG_MAX


def _may_be_between(rows: Rows, change: Span, undo: Span) -> Array:
    return _may_see(rows, change) & ~_must_see(rows, undo)


def _must_be_between(rows: Rows, change: Span, undo: Span) -> Array:
    return _must_see(rows, change) & ~_may_see(rows, undo)
