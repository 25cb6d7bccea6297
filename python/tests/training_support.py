"""Runs the join on either engine, over synthetic tables."""

from dataclasses import replace

import pyarrow as pa

from spark_support import from_spark, to_spark
from stoa.offline._queries.visibility import Visibility
from stoa.offline._tables.pins import Pin
from stoa.offline._training.duckdb_job import DuckDBJob
from stoa.offline._training.join import features_of
from stoa.offline._training.leaks import leaks_of


def view_of(*tables, keys=None):
    """All features of the tables. A table can be given as (table, view keys, prefix of its columns)."""
    roles = [one if isinstance(one, tuple) else (one, list(one.spec.keys), "") for one in tables]
    return {
        "id": 9,
        "name": "p/v@1",
        "keys": list((keys or roles[0][0].spec.keys).items()),
        "groups": list({table.spec.id: table.spec.definition for table, _, _ in roles}.values()),
        "columns": [
            {"name": prefix + feature.name, "group": table.spec.id, "feature": feature.position, "keys": names}
            for table, names, prefix in roles
            for feature in table.spec.features
        ],
    }


def pins_of(*tables):
    return {table.spec.name: Pin.of(table) for table in tables}


def times(microseconds):
    return pa.array(microseconds, pa.timestamp("us", "UTC"))


class Joiner:
    """`report` and the messages in `leaks` are those of the last join. It includes the events at a label's time."""

    def __init__(self, spark):
        self.spark = spark

    def __call__(self, view, pins, labels, as_served=False, *, now_us=0, diagnose=False, **options):
        """`labels` is an Arrow table, or a dict of columns, with the time column `t`. Returns an Arrow table."""
        labels = pa.table(labels)
        if self.spark:
            from stoa.offline._training.spark_job import SparkJob

            job = SparkJob(self.spark, view, to_spark(self.spark, labels), "t")
        else:
            job = DuckDBJob(view, labels, "t", None, None)
        visibility = replace(Visibility.of(view, as_served=as_served, **options), now_us=now_us)
        joined = job.join(view, pins, visibility)
        self.report = job.diagnose(pins, visibility) if diagnose else joined.report
        self.leaks = [leak.message for leak in leaks_of(view, self.report, None, visibility)]
        self.checksum, result = joined.checksum, job.result(None, None)
        if not self.spark:
            return result.to_arrow()
        # Spark has no arrays of a fixed size, and names the items of arrays differently.
        table = from_spark(result)
        for name, feature in features_of(view).items():
            if name not in joined.columns:
                continue
            if feature.declared_type.num_fields and table[name].type.value_type == feature.declared_type.value_type:
                column = pa.array(table[name].to_pylist(), feature.declared_type)
                table = table.set_column(table.column_names.index(name), name, column)
        return table
