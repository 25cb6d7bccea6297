"""A healthy shop with a job and a reader, and four ways to break its data. Each returns the fields of its problem."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Self

import requests

from cluster import Cluster, until

CATALOG = """
{kind: project, name: shop, owner: retail}
---
{kind: project, name: lab, owner: research, quota: {memory_mib: 2}}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
{kind: feature_group, project: shop, name: stock, version: 1, entity: product, owner: logistics, freshness: 20s,
 features: [{name: units, type: Int32}]}
---
{kind: feature_group, project: shop, name: prices, version: 1, entity: product, owner: pricing,
 features: [{name: price, type: Float64}], checks: [{name: price_range, expression: "price BETWEEN 0 AND 500"}]}
---
{kind: feature_group, project: shop, name: brands, version: 1, entity: product, features: [{name: brand, type: Int32}]}
---
{kind: feature_group, project: lab, name: notes, version: 1, entity: product, features: [{name: text, type: String}]}
---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [product], owner: ranking, features: [
 {group: shop/stock@1, feature: units}, {group: shop/prices@1, feature: price}, {group: shop/brands@1, feature: brand}]}
"""
STOCK, PRICES, BRANDS, NOTES, RANK = "shop/stock@1", "shop/prices@1", "shop/brands@1", "lab/notes@1", "shop/rank@1"
# The reader always misses 30%.
STORED, READ = 140, 200


class Shop:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.read_node = 1
        self._job_rows = STORED
        self._done = threading.Event()
        self._pool = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self.cluster.apply(CATALOG)
        self.keys = {project: self.cluster.key(project, "writer") for project in ("shop", "lab")}
        self.repair()
        assert self._load(NOTES, "text", str, 3)
        self._traffic = self._pool.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._pool.shutdown()
        self._traffic.result()

    def report(self, project: str = "shop") -> dict[str, Any]:
        """The report as a key of that project sees it, or nothing during an election."""
        answer = self.cluster.ask("GET", "/v1/data-health", self.keys[project])
        return dict(answer.json()) if answer.ok else {}

    def wait_healthy(self) -> None:
        """Waits until there are no problems, and the usual share of missing rows is known."""

        def is_healthy() -> bool:
            report = self.report()
            return report.get("status") == "healthy" and report["evaluated"]["missing_rows"] == 3

        until("a healthy report", is_healthy, 180)

    def wait_for(self, fields: dict[str, str]) -> dict[str, Any]:
        def find() -> dict[str, Any] | None:
            problems = self.report(fields["project"]).get("problems", [])
            return next((problem for problem in problems if fields.items() <= problem.items()), None)

        return until(f"the problem {fields}", find)

    def stop_job(self) -> dict[str, str]:
        """Only one row is still updated."""
        self._job_rows = 1
        return {"kind": "stale", "reason": "group", "project": "shop", "group": STOCK, "owner": "logistics"}

    def prices_in_cents(self) -> dict[str, str]:
        assert not self._load(PRICES, "price", lambda n: (10 + n) * 100, STORED)
        return {"kind": "failing", "project": "shop", "group": PRICES, "check": "price_range", "owner": "pricing"}

    def lose_keys(self) -> dict[str, str]:
        body = {"keys": {"product_id": list(range(24, STORED))}}
        self.cluster.ask("POST", f"/v1/groups/{BRANDS}/delete", self.keys["shop"], json=body).raise_for_status()
        return {"kind": "missing_rows", "project": "shop", "view": RANK, "group": BRANDS, "owner": "ranking"}

    def fill_quota(self) -> dict[str, str]:
        for first in range(0, 2_000, 50):
            rows = [{"product_id": n, "text": f"{n:08}" * 1_000} for n in range(first, first + 50)]
            answer = self.cluster.ask("POST", f"/v1/groups/{NOTES}/write", self.keys["lab"], json={"rows": rows})
            if "memory quota reached" in answer.text or self.report("lab").get("totals", {}).get("quota"):
                break
        self.cluster.apply("{kind: project, name: lab, owner: research, quota: {memory_mib: 1}}")
        return {"kind": "quota", "reason": "full", "project": "lab", "owner": "research"}

    def repair(self) -> None:
        """Undoes the three faults of project shop."""
        self._job_rows = STORED
        for group, feature in [(STOCK, "units"), (PRICES, "price"), (BRANDS, "brand")]:
            assert self._load(group, feature, lambda n: 10 + n, STORED)

    def _load(self, group: str, feature: str, value: Callable[[int], object], rows: int) -> bool:
        path = self.cluster.dir / f"{feature}.csv"
        path.write_text(f"product_id,{feature}\n" + "".join(f"{n},{value(n)}\n" for n in range(rows)))
        return self.cluster.run("load", group, path).returncode == 0

    def _run(self) -> None:
        while not self._done.wait(1):
            rows = [{"product_id": n, "units": 1} for n in range(self._job_rows)]
            keys = {"product_id": list(range(READ))}
            # Tests restart nodes.
            with suppress(requests.RequestException):
                self.cluster.ask("POST", f"/v1/groups/{STOCK}/write", self.keys["shop"], json={"rows": rows})
                self.cluster.ask(
                    "POST", f"/v1/views/{RANK}/read", self.keys["shop"], self.read_node, json={"keys": keys}
                )
