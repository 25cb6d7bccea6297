"""What happens during the day. Each phase also confirms that its event took place."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from threading import Event, Thread

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import stoa
from waiting import WAIT_SECONDS_MAX, poll, until

from . import shop
from .deployment import COMMAND_SECONDS_MAX, Deployment
from .model import SECOND, Model, Span, now
from .options import Options
from .record import Phase, Record, switch_of
from .shop import Array, Shop
from .writers import Orders, Parcels

PEAK_FACTOR = 5
REQUESTS_PER_RANKER = 100_000
ORDERS_PER_DIRECT_WRITE = 10
HOUR = 3_600 * SECOND
NEW_NODES, LOST_NODES = (4, 5, 6), (1, 4)
LAB_READERS = 16
WRITE_SECONDS_MAX = 30


class Day:
    def __init__(self, options: Options, deployment: Deployment, stack: ExitStack) -> None:
        self.options, self.deployment, self.stack = options, deployment, stack
        self.nodes, self.client, self.shop = deployment.nodes, deployment.client, Shop(options.customers)
        self.script: dict[str, Callable[[], None]] = {
            "Morning": self.morning,
            "Traffic rises": self.traffic_rises,
            "Nodes join": self.nodes_join,
            "Bad load": self.bad_load,
            "Quota": self.quota,
            "Zone lost": self.zone_lost,
            "Restarts": self.restarts,
            "Erasure": self.erasure,
            "Restore": self.restore,
        }
        self.phase_seconds = options.minutes * 60 / len(self.script)
        self.commands: dict[str, Span] = {}

    def run(self) -> Record:
        self.load()
        self.start_traffic()
        phases, start = [], now()
        for name, act in self.script.items():
            print(time.strftime("%T"), name, flush=True)
            act()
            self.await_write()
            time.sleep(max(self.phase_seconds - (now() - start) / SECOND, self.phase_seconds / 10))
            self.deployment.check_processes()
            memory = self.nodes.memory()
            phases.append(Phase(name, Span(start, now()), memory))
            start = phases[-1].span.end
        self.orders.stop()
        self.parcels.stop()
        orders = self.orders.acknowledged()
        self.nodes.wait_for("source", "status")
        time.sleep(1)  # The rankers have yet to see the last orders.
        recordings = [ranker.finish() for ranker in self.rankers]
        self.commands["bad_load"] = switch_of(self.commands["bad_load"], recordings)
        model = Model(orders, self.shop.erased, self.shop.overwritten, **self.commands)
        parcels = map(np.array, (self.parcels.acknowledged, self.parcels.failed, self.parcels.failures))
        return Record(self.shop, phases, model, recordings, self.orders.duplicates, *parcels)

    def load(self) -> None:
        print(time.strftime("%T"), f"Loading {self.shop.customers:,} customers", flush=True)
        assert tuple(self.client.view(shop.VIEW).features) == shop.FEATURES
        customers, products = np.arange(self.shop.customers), np.arange(self.shop.products)
        self.bad_file = self.file("bad", HOUR, customer_id=customers, **shop.profile(customers, shop.BAD_LOAD))
        tables = {
            "profiles": {"customer_id": customers, **shop.profile(customers, shop.GOOD_LOAD)},
            "products": {"product_id": products, "brand_id": shop.brand(products), "price": shop.price(products)},
        }
        for name, columns in tables.items():
            self.nodes.must("load", f"shop/{name}@1", self.file(name, 25 * HOUR, **columns))
            self.client.group(f"shop/{name}@1").history.flush()

    def start_traffic(self) -> None:
        random = np.random.default_rng(self.options.seed)
        self.nodes.wait_for("source", "status")
        self.rankers = self.deployment.start_rankers(*np.split(self.shop.requests(random, 2 * REQUESTS_PER_RANKER), 2))
        self.orders = Orders(self.shop, self.deployment.kafka.address, random)
        self.parcels = Parcels(self.client.group("shop/parcels@1"))
        # The JVM warms up at the peak rate.
        self.set_traffic(PEAK_FACTOR)
        until(lambda: all(ranker.has_started() for ranker in self.rankers))
        for writer in (self.orders, self.parcels):
            writer.start()
            self.stack.callback(writer.stop)
        time.sleep(max(10, self.phase_seconds / 2))
        self.set_traffic(1)

    # The phases

    def morning(self) -> None:
        self.nodes.must("backup", self.deployment.backups)
        if "wrong-value" in self.options.inject:
            # It is corrected again, so only the check of the recorded reads can find it.
            for price in shop.price(np.array([0])) + np.array([1, 0]):
                row = {"product_id": 0, "at": np.datetime64(now(), "us").item(), "price": int(price)}
                self.client.group("shop/products@1").write([row])
                time.sleep(1)
        if "lost-write" in self.options.inject:
            self.client.group("shop/parcels@1").delete(self.parcels.acknowledged[:1])

    def traffic_rises(self) -> None:
        for factor in np.linspace(1, PEAK_FACTOR, 16):
            self.set_traffic(factor)
            time.sleep(self.phase_seconds / 20)

    def nodes_join(self) -> None:
        for node in NEW_NODES:
            self.nodes.start(node)

        def have_rows(memory: dict[int, dict[str, int]]) -> bool:
            return all(node in memory and memory[node]["row_count"] for node in NEW_NODES)

        until(self.nodes.memory, have_rows, COMMAND_SECONDS_MAX)
        self.nodes.wait_for("placement", "status")
        self.nodes.wait_for("status")

    def bad_load(self) -> None:
        self.command("bad_load", "load", "shop/profiles@1", self.bad_file, "--replace")
        time.sleep(max(3, self.phase_seconds / 10))
        self.command("rollback", "rollback", "shop/profiles@1", "--yes")

    def quota(self) -> None:
        key = self.nodes.key("notebook", "lab", "writer")
        trials = self.deployment.work / "trials.csv"
        with trials.open("w") as file:
            file.write("trial_id,notes\n")
            file.writelines(f"{trial},x{os.urandom(500).hex()}\n" for trial in range(50_000))
        code, output = self.nodes.run("load", "lab/trials@1", trials, "--api-key", key)
        assert code != 0 and "memory quota" in output, f"the memory quota did not stop the load: {output}"
        view, rejected, done = self.nodes.client(api_key=key, zone="a").view("lab/trials@1"), Event(), Event()

        def read() -> None:
            while not done.wait(0.05):
                try:
                    view.get([0], timeout=0.1)
                except stoa.StoaError as error:
                    if "quota" in str(error):
                        rejected.set()

        for _ in range(LAB_READERS):
            Thread(target=read).start()
        try:
            assert rejected.wait(WAIT_SECONDS_MAX), "the request quota rejected no read"
            time.sleep(self.phase_seconds / 2)
        finally:
            done.set()

    def zone_lost(self) -> None:
        # A lost machine does not close its connections.
        for node in LOST_NODES:
            self.nodes.processes[node].send_signal(signal.SIGSTOP)
        time.sleep(self.phase_seconds / 2)
        self.await_write()
        self.nodes.kill(*LOST_NODES)
        for node in LOST_NODES:
            self.nodes.start(node)
        self.nodes.wait_for("status")

    def restarts(self) -> None:
        for node in sorted(self.nodes.processes):
            self.nodes.wait_for("node", "can-stop", node)
            self.nodes.shut_down(node)
            self.nodes.start(node)
            self.nodes.wait_for("status")
            time.sleep(self.phase_seconds / 15)

    def erasure(self) -> None:
        requests = self.deployment.work / "erasures.csv"
        requests.write_text("\n".join(["customer_id", *map(str, self.shop.erased)]) + "\n")
        self.orders.close_accounts(self.shop.erased)
        options = "--include", "customer_brand", "--purge", "--yes"
        self.command("erasure", "forget", "customer", "--file", requests, *options)
        self.orders.replay_closed_accounts()
        self.nodes.must("backup", self.deployment.backups)

    def restore(self) -> None:
        customers = self.shop.overwritten
        wrong = self.file("faulty", 0, customer_id=customers, **shop.profile(customers, shop.BAD_LOAD))
        self.command("faulty_job", "load", "shop/profiles@1", wrong)
        time.sleep(max(3, self.phase_seconds / 10))
        # The morning's backup still has the erased customers.
        options = "--backup", 1, "--group", "shop/profiles@1", "--overwrite", "--no-in-place", "--yes"
        self.command("restore", "restore", self.deployment.backups, *options)

    # Helpers of the phases

    def set_traffic(self, factor: float) -> None:
        for ranker in self.rankers:
            ranker.set_rate(self.options.reads * factor / PEAK_FACTOR / len(self.rankers))
        self.orders.rate = self.options.orders * factor / PEAK_FACTOR
        self.parcels.rate = self.orders.rate / ORDERS_PER_DIRECT_WRITE

    def await_write(self) -> None:
        """Waits for a write to succeed. Failed writes cannot be lost, so the final check would pass if all failed."""
        before = len(self.parcels.acknowledged)
        assert poll(lambda: len(self.parcels.acknowledged) > before, seconds=WRITE_SECONDS_MAX), "no write succeeds"

    def command(self, name: str, *arguments: object) -> None:
        start = now()
        self.nodes.must(*arguments)
        self.commands[name] = Span(start, now())

    def file(self, name: str, age: int, /, **columns: Array) -> Path:
        path, table = self.deployment.work / f"{name}.parquet", pa.table(columns)
        pq.write_table(table.append_column("at", pa.array(np.full(len(table), now() - age, "datetime64[us]"))), path)
        return path
