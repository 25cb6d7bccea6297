"""Spark's Delta Lake connector reads a history table without Stoa."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from offline_support import DAY_US, append, create_table, definition_of

_POM = """<project>
  <modelVersion>4.0.0</modelVersion><groupId>test</groupId><artifactId>delta</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>io.delta</groupId><artifactId>delta-spark_4.3_2.13</artifactId><version>4.5.0</version></dependency>
  </dependencies>
</project>"""

_READ = """
import json, sys
from pyspark.sql import SparkSession

settings = {
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.driver.extraClassPath": sys.argv[2],
    "spark.databricks.delta.snapshotPartitions": 1,
    "spark.sql.shuffle.partitions": 1,
    "spark.ui.enabled": False,
}
spark = SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
rows = spark.read.format("delta").load(sys.argv[1]).where("_event_time > timestamp_micros(1)").orderBy("_order")
print(json.dumps(rows.selectExpr("id", "unix_micros(_event_time)", "x", "v", "_supplied", "_month").collect()))
spark.stop()
"""


@pytest.mark.full
def test_the_delta_connector_reads_a_table_with_an_added_feature_and_a_checkpoint(here):
    table = create_table(here / "table", definition_of({"x": "Int8"}))
    append(table, [{"id": 1, "_event_time": 1, "x": 0}, {"id": 1, "_event_time": 2, "x": 1}])
    table.delta.create_checkpoint()
    table.commit(replace(table.state, group=definition_of({"x": "Int8", "v": "FixedArray<Float32,2>"})))
    append(table, [{"id": 2, "_event_time": 40 * DAY_US, "v": [1, 2]}])

    Path("pom.xml").write_text(_POM)
    subprocess.run(
        ["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=jars"], check=True
    )
    # Spark has its own versions of the others.
    jars = [str(jar) for jar in (here / "jars").iterdir() if jar.name.startswith(("delta-", "unitycatalog-"))]
    output = subprocess.check_output(
        [sys.executable, "-c", _READ, table.storage.uri, ":".join(jars)],
        env=os.environ | {"SPARK_LOCAL_IP": "127.0.0.1"},
    )
    rows = json.loads(output.splitlines()[-1])
    assert rows == [[1, 2, 1, None, "0", "1970-01"], [2, 40 * DAY_US, None, [1, 2], "1", "1970-02"]]
