"""Spark loads into a cluster of node processes. SPARK_TEST_ROWS sets the size of the replacement."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import pytest

import stoa
from documents import CUSTOMER, ago, project, table
from spark_faults import inject, kill_during_part_1, split_into_parts_of
from waiting import until

pytestmark = pytest.mark.full

ROWS = int(os.getenv("SPARK_TEST_ROWS", "40000"))
READ_SECONDS_MAX = 30


def logs_of(directory):
    """The event log, which has all plans and settings, and the output of the executors."""
    files = [*directory.glob("events/**/*"), *directory.glob("work/*/*/std*")]
    return b"".join(file.read_bytes() for file in files if file.is_file()).decode(errors="replace")


def test_executors_use_the_credentials_of_the_driver_and_log_none(
    spark_cluster, spark_directory, s3, testbed, monkeypatch
):
    from stoa._spark.checked import CheckedFrame

    testbed.history = s3.url("history")
    cluster = testbed.cluster()
    cluster.apply(CUSTOMER, project("shop"), *table("shop/stock", history=True))
    assert cluster.archive().code == 0
    keys = {role: cluster.key(role, "shop", role) for role in ("reader", "writer")}
    groups = {role: cluster.client(api_key=key).group("shop/stock@1") for role, key in keys.items()}
    frame = spark_cluster.range(10).selectExpr("id AS customer_id", "id AS n", "timestamp_seconds(1700000000) AS at")
    original, certs = CheckedFrame.map_parts, Path(cluster.certs)

    def without_certificate_files(self, write):
        hidden = (certs / "client-admin.key").rename("hidden")
        try:
            return original(self, write)
        finally:
            hidden.rename(certs / "client-admin.key")

    monkeypatch.setattr(CheckedFrame, "map_parts", without_certificate_files)
    with pytest.raises(stoa.Forbidden):
        groups["reader"].write(frame)
    # Spark started before the S3 server, so its processes have inherited no keys.
    assert groups["writer"].history.backfill(frame).rows_added == 10
    assert cluster.train("shop/stock", [(7, ago())]) == [7]

    spark_cluster.range(1).selectExpr("'the last query'").collect()
    logs = until(lambda: logs_of(spark_directory), lambda logs: "the last query" in logs)
    private_key = (certs / "client-admin.key").read_text().splitlines()[2]
    secrets = [*keys.values(), private_key, os.environ["AWS_SECRET_ACCESS_KEY"]]
    assert [text for text in ("MapInArrow", "TaskError", *secrets) if text in logs] == ["MapInArrow", "TaskError"]


@pytest.mark.timeout(600 + ROWS // 5000)
def test_a_replacement_survives_a_killed_executor_and_node(spark_cluster, spark_directory, cluster, monkeypatch, here):
    cluster.apply(CUSTOMER, project("shop"), *table("shop/prices", event_time="none"))
    group, view = cluster.client().group("shop/prices@1"), cluster.client().view("shop/prices@1")
    # The input lacks half of the old keys. Old values are negative.
    old_keys = np.arange(-ROWS // 20, ROWS // 20)
    group.write({"customer_id": old_keys, "n": old_keys - ROWS})
    seen, has_ended = {"old": 0, "new": 0}, threading.Event()

    def read():
        random = np.random.default_rng(0)
        while not has_ended.wait(0.05):
            keys = np.append(random.choice(old_keys, 100), random.integers(ROWS, size=100))
            answer = view.get({"customer_id": keys}, timeout=READ_SECONDS_MAX)
            assert set(map(str, answer.status("n"))) <= {"present", "not_found"}
            values = answer.to_numpy(dtype="float64")[:, 0]
            is_old = np.array_equal(values, np.where(keys <= old_keys[-1], keys - ROWS, np.nan), equal_nan=True)
            if not is_old:
                np.testing.assert_array_equal(values, np.where(keys >= 0, 3 * keys, np.nan))
            seen["old" if is_old else "new"] += 1

    # The reader starts once its replicas have the old rows.
    view.get({"customer_id": old_keys[:1000]}, max_age=0, timeout=READ_SECONDS_MAX)
    split_into_parts_of(monkeypatch, min(ROWS // 4, 250_000))
    inject(monkeypatch, partial(kill_during_part_1, here / "killed", cluster.processes[1].pid))
    frame = spark_cluster.range(ROWS, numPartitions=4).selectExpr("id AS customer_id", "3 * id AS n")
    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read)
        try:
            report = group.write(frame, replace=True)
            until(lambda: seen["new"] or reader.done())
        finally:
            has_ended.set()
        reader.result()

    assert seen["old"] and cluster.processes[1].poll() == -9
    until(lambda: "SparkListenerExecutorRemoved" in logs_of(spark_directory))
    assert (report.rows_read, report.rows_written) == (ROWS, ROWS)
    keys, values = np.hstack([[batch["customer_id"].to_numpy(), batch["n"].to_numpy()] for batch in group.scan()])
    np.testing.assert_array_equal(np.sort(keys), np.arange(ROWS))
    np.testing.assert_array_equal(values, 3 * keys)
