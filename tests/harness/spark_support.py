"""The Spark session that a test run shares. Its time zone is not UTC. `--spark` selects its kind.

local    One JVM, in which Python workers cannot start.
cluster  Two executor processes.
connect  The same behind a Spark Connect server, which is this file run as a program. The tests have no SparkContext.
"""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from ports import free_ports

_JAVA_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
_SETTINGS = {
    "spark.ui.enabled": False,
    "spark.ui.showConsoleProgress": False,
    "spark.sql.shuffle.partitions": 2,
    # Compiling it takes longer than running these small queries.
    "spark.sql.codegen.wholeStage": False,
    "spark.sql.session.timeZone": "America/St_Johns",
    "spark.driver.extraJavaOptions": _JAVA_OPTIONS,
    "spark.executor.extraJavaOptions": _JAVA_OPTIONS,
}


@contextmanager
def running_spark(kind, directory):
    """A cluster keeps its event log in `directory`/events, and its executors' logs in `directory`/work."""
    from pyspark.sql import SparkSession

    if kind != "connect":
        with _start(kind, directory, {}) as session:
            yield session
        return
    [port] = free_ports(1)
    command = [sys.executable, __file__, directory, str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=directory) as server:
        assert b"ready\n" in server.stdout, "the Spark Connect server did not start"
        session = SparkSession.builder.remote(f"sc://127.0.0.1:{port}").getOrCreate()
        yield session
        session.stop()


def to_spark(spark, table):
    from pyspark.sql.pandas.types import from_arrow_schema

    return spark.createDataFrame(table, from_arrow_schema(table.schema, prefer_timestamp_ntz=True))


def from_spark(frame):
    return frame.toArrow()


def _start(kind, directory, settings):
    import pyspark
    from pyspark.sql import SparkSession

    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    os.environ["PYSPARK_PYTHON"] = "/bin/false" if kind == "local" else sys.executable
    if kind == "local":
        return SparkSession.builder.master("local[1]").config(map=_SETTINGS).getOrCreate()
    # Executors write below SPARK_HOME.
    for name in ("bin", "jars"):
        (directory / name).symlink_to(Path(pyspark.__file__).with_name(name))
    (directory / "events").mkdir()
    os.environ["SPARK_HOME"] = str(directory)
    os.environ["SPARK_SCALA_VERSION"] = "2.13"
    cluster = {
        "spark.eventLog.enabled": True,
        "spark.eventLog.compress": False,
        "spark.eventLog.dir": str(directory / "events"),
        "spark.executorEnv.PYTHONPATH": ":".join(sys.path),
        "spark.executorEnv.AWS_EC2_METADATA_DISABLED": "true",
        "spark.locality.wait": 0,
        "spark.python.daemon.module": "spark_daemon",
        "spark.shuffle.io.maxRetries": 0,
        "spark.sql.warehouse.dir": str(directory / "warehouse"),
    }
    return (
        SparkSession.builder.master("local-cluster[2,1,1024]").config(map=_SETTINGS | cluster | settings).getOrCreate()
    )


if __name__ == "__main__":
    server = {
        "spark.plugins": "org.apache.spark.sql.connect.SparkConnectPlugin",
        "spark.connect.grpc.binding.address": "127.0.0.1",
        "spark.connect.grpc.binding.port": sys.argv[2],
    }
    with _start("cluster", Path(sys.argv[1]), server):
        print("ready", flush=True)
        sys.stdin.read()
