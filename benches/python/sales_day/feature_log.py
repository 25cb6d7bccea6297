"""Checks the view's log against the responses that the rankers recorded."""

import numpy as np
import pandas as pd

from . import shop
from .checks import Check
from .model import REPLICA_LAG_MAX, Model, same
from .rankers import Recording

ROW_KEY = ["request_id", "log_position"]
COLUMNS = ["customer_id", "product_id", *shop.FEATURES]


def compare(log: pd.DataFrame, recordings: list[Recording], model: Model) -> Check:
    """The log must have each shown row of each sampled request once, and nothing else.

    A row may be missing if it was erased, or if its ranker has counted it as dropped.
    """
    logged = log[ROW_KEY + COLUMNS].fillna({"customer_id": shop.GUEST})
    served = pd.concat(map(shown_rows, recordings))
    rows = served.merge(logged, "outer", on=ROW_KEY, suffixes=("", ".logged"), indicator="found")

    is_erased, is_missing = rows["customer_id"].isin(model.erased), rows["found"] == "left_only"
    may_be_erased = is_erased & (rows["sent"] <= model.erasure.end + REPLICA_LAG_MAX)
    must_be_erased = is_erased & (rows["done"] < model.erasure.start)
    missing_so_far = (is_missing & ~may_be_erased).groupby(rows["ranker"]).cumsum()
    dropped = rows["ranker"].map({recording.name: recording.dropped_log_rows for recording in recordings})
    equal = np.all(
        [same(rows[name].to_numpy("float32"), rows[f"{name}.logged"].to_numpy("float32")) for name in COLUMNS], axis=0
    )
    right = np.where(
        is_missing, may_be_erased | (missing_so_far <= dropped), equal & ~must_be_erased & ~rows.duplicated(ROW_KEY)
    )

    check = Check("Feature log equals the reads")
    check.add(right, lambda row: f"served and logged: {rows.iloc[row].to_dict()}")
    return check


def shown_rows(recording: Recording) -> pd.DataFrame:
    """The rows that a ranker has passed to its logger."""
    reads = np.flatnonzero(recording.records["sampled"])
    rows = recording.rows(reads)
    columns = {"customer_id": rows.customer, "product_id": rows.product, "sent": rows.sent, "done": rows.done}
    shown = (np.arange(len(reads))[:, None] * shop.CANDIDATES + shop.SHOWN).ravel()
    request_ids = [f"{recording.name}-{due}" for due in recording.records["due"][reads]]
    names = {
        "ranker": recording.name,
        "request_id": np.repeat(request_ids, len(shop.SHOWN)),
        "log_position": np.tile(range(len(shop.SHOWN)), len(reads)),
    }
    return pd.DataFrame(columns | rows.values).iloc[shown].assign(**names)
