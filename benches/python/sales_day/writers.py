"""The day's writes: orders through Kafka, and parcels through the Python client."""

import json
import time
from abc import ABC, abstractmethod
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event, Lock

import numpy as np
from confluent_kafka import Producer

import stoa

from . import shop
from .model import ORDER, ORDER_AGE, now
from .shop import Array, Shop

TOPICS = {"by_customer": "customer_id", "by_product": "product_id"}
DUPLICATE_SHARE = 0.1
# A duplicate repeats one of this many latest orders, which is within the default limit of event IDs per key.
DUPLICATE_DISTANCE_MAX = 1_000
DEAL_SHARE = 0.3
PARCELS_PER_WRITE = 2


class Writer(ABC):
    """Calls `step` on its own thread, `rate` times per second. It catches up after a delay."""

    rate: float
    _running: Future[None]

    def __init__(self) -> None:
        self._stopping = Event()

    def start(self) -> None:
        self._running = ThreadPoolExecutor(1).submit(self._run)

    def stop(self) -> None:
        self._stopping.set()
        self._running.result()

    @abstractmethod
    def step(self) -> None: ...

    def _run(self) -> None:
        due = time.monotonic()
        while not self._stopping.wait(due - time.monotonic()):
            self.step()
            due += 1 / self.rate


class Orders(Writer):
    def __init__(self, data: Shop, brokers: str, random: np.random.Generator) -> None:
        super().__init__()
        self._shop, self._random, self._lock = data, random, Lock()
        self._producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "log_level": 0})
        self._orders: list[dict[str, int]] = []
        self._closed_accounts: set[int] = set()
        self._errors: set[str] = set()
        self.duplicates = 0

    def step(self) -> None:
        random = self._random
        customer = int(self._shop.pick_customers(random, 1)[0])
        product = random.integers(shop.DEALS if random.random() < DEAL_SHARE else self._shop.products, size=1)
        with self._lock:
            if customer in self._closed_accounts:
                return
            drawn = map(int, (product[0], shop.brand(product)[0], random.integers(1, 500)))
            values = len(self._orders), now(), customer, *drawn
            self._orders.append(dict(zip(ORDER.names or (), values, strict=True)))
            self._send(self._orders[-1])
            if random.random() < DUPLICATE_SHARE:
                self._send(self._orders[-1 - random.integers(min(len(self._orders), DUPLICATE_DISTANCE_MAX))])
                self.duplicates += 1

    def close_accounts(self, customers: Array) -> None:
        with self._lock:
            self._closed_accounts = set(customers.tolist())

    def replay_closed_accounts(self) -> None:
        """An erasure clears a key's event IDs, so only the erasure list keeps these orders out."""
        for order in self._orders.copy():
            if order["customer_id"] in self._closed_accounts:
                self._produce("by_customer", order)

    def acknowledged(self) -> Array:
        assert self._producer.flush(60) == 0 and not self._errors, f"Kafka did not accept all orders: {self._errors}"
        return np.array([tuple(order.values()) for order in self._orders], ORDER)

    def _send(self, order: dict[str, int]) -> None:
        for topic in TOPICS:
            self._produce(topic, order)
        self._producer.poll(0)

    def _produce(self, topic: str, order: dict[str, int]) -> None:
        value = json.dumps({**order, "at": f"{np.datetime64(order['at'] - ORDER_AGE, 'us')}Z"})
        self._producer.produce(topic, value, str(order[TOPICS[topic]]), on_delivery=self._delivered)

    def _delivered(self, error: object, _message: object) -> None:
        if error:
            self._errors.add(str(error))


class Parcels(Writer):
    """Every write has new keys, so that no later write can hide its loss."""

    def __init__(self, group: stoa.Group) -> None:
        super().__init__()
        self._group, self._next = group, 0
        self.acknowledged: list[int] = []
        self.failed: list[int] = []
        self.failures: list[int] = []

    def step(self) -> None:
        keys, at = self._next + np.arange(PARCELS_PER_WRITE), now()
        self._next += len(keys)
        try:
            rows = {"parcel_id": keys, "at": np.full(len(keys), at, "datetime64[us]"), "grams": shop.grams(keys)}
            self._group.write(rows, progress=False)
            self.acknowledged += keys.tolist()
        except stoa.Unavailable as error:
            print(f"a write failed: {error}")
            self.failed += keys.tolist()
            self.failures.append(at)
