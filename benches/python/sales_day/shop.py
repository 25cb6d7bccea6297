"""The synthetic data for `shop.yaml`. Every loaded value is a function of its key."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]

VIEW = "shop/rank@1"
PROFILE = ("budget", "tenure", "visits", "points", "churn_risk", "return_rate", "discount_share", "mobile_share")
# The count and the sum of each feature group with aggregates.
TOTALS = {
    "customer_orders": ("orders_1d", "spend_1d"),
    "brand_orders": ("brand_orders_1d", "brand_spend_1d"),
    "product_sales": ("sales_1d", "revenue_1d"),
}
FEATURES = (*PROFILE, "price", *(name for pair in TOTALS.values() for name in pair), "sales_1m", "headroom")
PERSONAL = (*PROFILE, *TOTALS["customer_orders"], *TOTALS["brand_orders"], "headroom")

CANDIDATES = 50
# The first products are in every request, so the reads show when each of their orders became visible.
DEALS = 12
# The rankers log every fifth candidate.
SHOWN = np.arange(0, CANDIDATES, 5)
BRANDS = 100
GUEST = -1
GOOD_LOAD, BAD_LOAD = 0, 1


@dataclass(frozen=True)
class Shop:
    customers: int

    @property
    def products(self) -> int:
        return self.customers // 50

    @property
    def regulars(self) -> Array:
        """The customers who cause most of the traffic."""
        return np.arange(0, self.customers, 500)

    @property
    def erased(self) -> Array:
        return self.regulars[::10]

    @property
    def overwritten(self) -> Array:
        """The customers whose profiles a faulty job overwrites. None of them is erased."""
        return self.regulars[1::2]

    def pick_customers(self, random: np.random.Generator, count: int) -> Array:
        anyone = random.integers(self.customers, size=count)
        return np.where(random.random(count) < 0.7, random.choice(self.regulars, count), anyone)

    def requests(self, random: np.random.Generator, count: int) -> Array:
        """Rows of a customer and the candidate products."""
        customers = np.where(random.random(count) < 0.1, GUEST, self.pick_customers(random, count))
        products = random.integers(DEALS, self.products, size=(count, CANDIDATES))
        products[:, :DEALS] = np.arange(DEALS)
        return np.column_stack([customers, products])


def profile(customers: Array, load: int) -> dict[str, Array]:
    numbers = [_hash(customers, salt) + (load << 16) for salt in range(len(PROFILE))]
    columns = [n.astype("int32") for n in numbers[:4]] + [(n / 65_536).astype("float32") for n in numbers[4:]]
    return dict(zip(PROFILE, columns, strict=True))


def price(products: Array) -> Array:
    return np.asarray(1 + _hash(products, 8) % 500)


def brand(products: Array) -> Array:
    return _hash(products, 9) % BRANDS


def grams(parcels: Array) -> Array:
    return _hash(parcels, 10)


def _hash(keys: Array, salt: int) -> Array:
    """16 bits, so that values are exact in a float32 matrix."""
    mixed: Array = (keys + 1) * (2_654_435_761 + 81_006 * salt) >> 11
    return mixed & 0xFFFF
