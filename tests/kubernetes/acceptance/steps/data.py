"""Loads, backups and restores, in a project beside the workload's."""

import json

from e2e.scenario import say

from ..scenario import Scenario

_NODE = "stoa-shared-a-0"
_PRICES, _WIDE = "bulk/prices@1", "bulk/wide@1"
_PRICE_ROWS = 20_000
# 780 MiB in memory. A row takes the width of all features, so the file needs only some, and stays small.
_WIDE_ROWS, _WIDE_FEATURES, _WIDE_FEATURES_PER_COLUMN = 400_000, 256, 16
# After the load, a node frees its buffers and a part of its log.
_FULL_SHARE_MIN = 0.7

_DEFINITIONS = """\
kind: project
name: bulk
---
kind: feature_group
project: bulk
name: {name}
version: 1
entity: item
event_time: none
features: {features}
"""
_COMPARE_PRICES = f"""
import pyarrow.parquet
rows = pyarrow.parquet.read_table("prices.parquet").to_pydict()
assert sorted(zip(rows["id"], rows["price"])) == [(key, key) for key in range(1, {_PRICE_ROWS} + 1)], "the rows differ"
"""


def backup_and_restore(test: Scenario) -> None:
    """A file is loaded, the chart's job backs it up, and all its rows are restored after a drop."""
    _define(test, "prices", ["price"])
    _write_file(test, "prices.csv", ["price"], _PRICE_ROWS, "&")
    test.release.run("stoa", "load", _PRICES, "prices.csv")
    _back_up(test)
    test.release.run("stoa", "drop", "group", _PRICES, "--yes")
    test.release.run("stoa", "restore", "/backups", "--group", _PRICES)
    test.release.run("stoa", "dump", _PRICES, "prices.parquet")
    test.release.run("python3", "-c", _COMPARE_PRICES)


def memory_limit(test: Scenario) -> None:
    """A load beyond the memory limit is refused without an OOM kill, and writes resume after a drop."""
    features = [f"f{number}" for number in range(_WIDE_FEATURES)]
    _define(test, "wide", features)
    _write_file(test, "wide.csv", features[::_WIDE_FEATURES_PER_COLUMN], _WIDE_ROWS, "1")
    # In the background, because it may take longer than one command is allowed to. Small batches meet their deadline
    # on a slow machine too.
    load = f"stoa load {_WIDE} wide.csv --rows-per-batch 100"
    test.release.run("sh", "-c", f"({load}; echo $? >wide.status) >wide.txt 2>&1 &")
    # Each `kubectl exec` is slow under emulation, so this asks rarely.
    status = test.wait("the load to end", lambda: test.release.run("sh", "-c", "sleep 10; cat wide.status || true"))
    output = test.release.run("cat", "wide.txt")
    assert status == "1\n" and "memory.max_mib" in output, f"the load was not refused for memory: {status}{output}"
    # One request that is too large is refused with a similar message.
    used, limit = (test.release.metric(_NODE, f"stoa_memory_{name}_bytes") for name in ("used", "limit"))
    say(f"   the load was refused at {used / 2**20:.0f} of {limit / 2**20:.0f} MiB")
    assert used > _FULL_SHARE_MIN * limit, "the load did not get near the limit"
    test.release.run("stoa", "drop", "group", _WIDE, "--yes")
    # A node at its limit may have made the cluster discard it already.
    test.release.run("sh", "-c", f"stoa rollback {_WIDE} --discard dropped --yes || true")


def _define(test: Scenario, name: str, features: list[str]) -> None:
    listed = json.dumps([{"name": feature, "type": "Int64"} for feature in features])
    test.release.define(_DEFINITIONS.format(name=name, features=listed))


def _write_file(test: Scenario, name: str, columns: list[str], rows: int, value: str) -> None:
    """The keys count from 1. The value `&` repeats the key."""
    header, row = ",".join(["id", *columns]), ",".join(["&", *[value] * len(columns)])
    test.release.run("sh", "-ec", f"{{ echo {header}; seq {rows} | sed 's/.*/{row}/'; }} >{name}")


def _back_up(test: Scenario) -> None:
    command = ("create", "job", "backup", "--from=cronjob/stoa-backup", "--dry-run=client", "--output=json")
    job = json.loads(test.namespace.kubectl(*command))
    # The volume may be attached to only one machine.
    job["spec"]["template"]["spec"]["nodeName"] = test.release.toolbox()["spec"]["nodeName"]
    test.namespace.create(job)

    def has_succeeded() -> bool:
        status = test.namespace.get("job", "backup")["status"]
        assert not status.get("failed"), "the backup has failed"
        return bool(status.get("succeeded"))

    test.wait("the backup", has_succeeded)
