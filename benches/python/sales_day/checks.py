"""The correctness checks. They run after the day, so that they take no CPU from it."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import pandas as pd

import stoa

from . import shop
from .model import SECOND, Model, Rows, Span, key_of, now, same
from .record import Record
from .shop import Array

DEADLINE = 2 * SECOND
READS_PER_CHUNK = 2_000
EXAMPLES_MAX = 8
REPLICAS, DIGEST_ATTEMPTS = 3, 20


@dataclass
class Check:
    name: str
    checked: int = 0
    failed: int = 0
    concurrent: int = 0
    """Values that differ because a write or a window boundary was concurrent with the read. Both are right."""
    examples: list[str] = field(default_factory=list)
    times: list[int] = field(default_factory=list)
    """The times of the reads that failed the check."""

    def passed(self) -> bool:
        return self.checked > 0 and self.failed == 0

    def add(self, right: Array, describe: Callable[[int], str]) -> None:
        wrong = np.flatnonzero(~right)
        self.checked += len(right)
        self.failed += len(wrong)
        if len(wrong) and len(self.examples) < EXAMPLES_MAX:
            self.examples.append(describe(int(wrong[0])))


def reads(record: Record) -> Check:
    check = Check("Reads complete within 2 s")
    for recording in record.recordings:
        records = recording.records[np.searchsorted(recording.records["due"], record.span.start) :]
        right = (records["failed"] == 0) & (records["done"] - records["due"] <= DEADLINE)
        check.add(right, partial(_describe, f"{recording.name} read at", records["sent"]))
        check.times += records["due"][~right].tolist()
    return check


def values(record: Record) -> Check:
    check = Check("Values equal the model's")
    for recording in record.recordings:
        answered = recording.answered()
        for first in range(0, len(answered), READS_PER_CHUNK):
            rows = recording.rows(answered[first : first + READS_PER_CHUNK])
            verdicts = record.model.check(rows)
            for feature, verdict in verdicts.items():
                check.add(verdict.right, partial(rows.describe, feature=feature))
            right = np.all([verdict.right for verdict in verdicts.values()], axis=0)
            check.times += np.unique(rows.sent[~right]).tolist()
    return check


def writes(record: Record, client: stoa.Client) -> Check:
    """Compares every row of the shop with the acknowledged loads, orders, writes and erasures."""
    check, model = Check("Final rows equal the acknowledged writes"), record.model

    def compare(what: str, found: pd.DataFrame, keys: Array, expected: dict[str, Array]) -> None:
        left, right = pd.DataFrame(expected, keys).align(found[list(expected)], axis=0)
        equal = (left == right).all(axis=1).to_numpy() & ~left.index.duplicated()
        check.add(equal, partial(_describe, f"{what}, key", left.index))

    def scan(group: str) -> pd.DataFrame:
        return client.group(f"shop/{group}@1").scan().to_arrow().to_pandas()

    keys = np.delete(np.arange(record.shop.customers), model.erased)
    compare("profiles", scan("profiles").set_index("customer_id"), keys, shop.profile(keys, shop.GOOD_LOAD))
    keys = np.arange(record.shop.products)
    catalog = {"price": shop.price(keys), "brand_id": shop.brand(keys)}
    compare("products", scan("products").set_index("product_id"), keys, catalog)
    for group, (count, total) in shop.TOTALS.items():
        ledger, found = model.ledgers[group], scan(group)
        found.index = key_of(group, *(found.get(name, 0) for name in ("customer_id", "product_id", "brand_id")))
        keys = np.unique(ledger.keys[~(np.isin(model.orders["customer_id"], model.erased) & (count in shop.PERSONAL))])
        counts = ledger.count(keys, now())
        compare(group, found, keys, {count: counts, total: ledger.total(keys, counts)})
    keys = record.acknowledged_parcels
    archived = client.group("shop/parcels@1").history.read(progress=False).to_arrow().to_pandas()
    # History has a write twice if the client sent it again.
    archived = archived.drop_duplicates(["parcel_id", "grams"])
    for what, found in {"parcels": scan("parcels"), "history of parcels": archived}.items():
        # A write that failed may have been applied.
        certain = found[~found.parcel_id.isin(record.failed_parcels)]
        compare(what, certain.set_index("parcel_id"), keys, {"grams": shop.grams(keys)})
    return check


def replicas(digests: Callable[[], dict[str, list[str]]]) -> Check:
    """A scan reads one replica of each partition. This extends its result to the others."""
    check, equal = Check("Replicas have equal digests"), dict[str, bool]()
    # Replicas can be compared only at the same log position, and sweeps keep advancing it.
    for _ in range(DIGEST_ATTEMPTS):
        equal = {name: equal.get(name) or each == each[:1] * REPLICAS for name, each in digests().items()}
        if all(equal.values()):
            break
        time.sleep(1)
    check.add(np.array(list(equal.values())), partial(_describe, "partition", np.array(list(equal))))
    return check


def training(record: Record, client: stoa.Client, labels_max: int) -> Check:
    """Builds an as-served training set for reads that are spread evenly over the day."""
    check = Check("Training set equals the reads")
    for recording in record.recordings:
        answered = recording.answered()
        count = min(len(answered), labels_max // shop.CANDIDATES // len(record.recordings))
        read = recording.rows(answered[np.linspace(0, len(answered) - 1, count, dtype=int)])
        labels = {
            "customer_id": pd.arrays.IntegerArray(read.customer, read.customer == shop.GUEST),
            "product_id": read.product,
            "read_at": read.done.astype("datetime64[us]"),
        }
        made = client.view(shop.VIEW).training_set(pd.DataFrame(labels), "read_at", as_served=True, progress=False)
        table = made.to_arrow()
        trained = replace(read, values={name: table[name].to_numpy().astype("float32") for name in shop.FEATURES})
        compare_training(check, record.model, read, trained)
    return check


def compare_training(check: Check, model: Model, read: Rows, trained: Rows) -> None:
    # An erasure also removes a customer's past.
    verdicts, erased = replace(model, erasure=Span(0, 0)).check(trained), np.isin(read.customer, model.erased)
    for feature, verdict in verdicts.items():
        served = np.where(erased & (feature in shop.PERSONAL), np.nan, read.values[feature])
        equal = same(served, trained.values[feature])
        concurrent = ~equal & ~verdict.settled & verdict.right
        if any(feature in names for names in shop.TOTALS.values()):
            # History has an order from when the leader logged it, which is before any replica serves it.
            concurrent &= trained.values[feature] > np.nan_to_num(served)
        check.concurrent += int(concurrent.sum())
        check.add(equal | concurrent, partial(_describe_difference, read, trained, feature))


def _describe(what: str, names: Array, row: int) -> str:
    return f"{what} {names[row]}"


def _describe_difference(read: Rows, trained: Rows, feature: str, row: int) -> str:
    return f"{read.describe(row, feature)}, but {trained.values[feature][row]} in the training set"
