"""Checks the view's log against the responses that the rankers recorded."""

import numpy as np
import pandas as pd

import stoa

from . import shop
from .checks import Check
from .model import REPLICA_LAG_MAX, same
from .rankers import Recording
from .record import Record

ROW_KEY = ["request_id", "log_position"]
COLUMNS = ["customer_id", "product_id", *shop.FEATURES]


def compare(record: Record, client: stoa.Client) -> Check:
    """The log must have each shown row of each sampled request exactly once, unless it was erased, and nothing else."""
    logged = client.view(shop.VIEW).log.read(progress=False).to_arrow().to_pandas()
    logged["customer_id"] = logged["customer_id"].fillna(shop.GUEST)
    served = pd.concat(map(_shown_rows, record.recordings))
    rows = served.merge(logged[ROW_KEY + COLUMNS], "outer", on=ROW_KEY, suffixes=("", ".logged"), indicator="found")

    erasure, is_erased = record.model.erasure, rows["customer_id"].isin(record.model.erased)
    may_be_erased = is_erased & (rows["sent"] <= erasure.end + REPLICA_LAG_MAX)
    must_be_erased = is_erased & (rows["done"] < erasure.start)
    equal = np.all(
        [same(rows[name].to_numpy("float32"), rows[f"{name}.logged"].to_numpy("float32")) for name in COLUMNS], axis=0
    )
    is_missing, is_repeated = rows["found"] == "left_only", rows.duplicated(ROW_KEY)
    right = np.where(is_missing, may_be_erased, equal & ~must_be_erased & ~is_repeated)

    check = Check("Feature log equals the reads")
    check.add(right, lambda row: f"served and logged: {rows.iloc[row].to_dict()}")
    return check


def _shown_rows(recording: Recording) -> pd.DataFrame:
    reads = np.flatnonzero(recording.records["sampled"])
    rows = recording.rows(reads)
    columns = {"customer_id": rows.customer, "product_id": rows.product, "sent": rows.sent, "done": rows.done}
    shown = (np.arange(len(reads))[:, None] * shop.CANDIDATES + shop.SHOWN).ravel()
    frame = pd.DataFrame(columns | rows.values).iloc[shown]
    request_ids = [f"{recording.name}-{due}" for due in recording.records["due"][reads]]
    return frame.assign(
        request_id=np.repeat(request_ids, len(shop.SHOWN)), log_position=np.tile(range(len(shop.SHOWN)), len(reads))
    )
