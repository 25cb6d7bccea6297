"""Writes one table by pandas, polars, DuckDB, pyarrow and PySpark, as each does by default and with its usual options.

    write_files.py FOLDER

real_writers.rs runs it, loads each file, and knows what the rows are. PySpark is left out without Java. Files with
"variant" in their name also have a column `doc` that is or contains a variant.
"""

import datetime as dt
import decimal
import os
import pathlib
import shutil
import sys
from collections.abc import Callable
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq

ROWS = 300
UTC = dt.timezone.utc
BEGIN = dt.datetime(2026, 1, 1, tzinfo=UTC)
EPOCH = dt.datetime(1970, 1, 1, tzinfo=UTC)

SCHEMA = pa.schema(
    [
        ("id", pa.int64()),
        ("at", pa.timestamp("us", tz="UTC")),
        ("flag", pa.bool_()),
        ("small", pa.int32()),
        ("big", pa.int64()),
        ("ratio", pa.float64()),
        ("rate", pa.float32()),
        ("price", pa.decimal128(10, 2)),
        ("day", pa.date32()),
        ("seen", pa.timestamp("us", tz="UTC")),
        ("name", pa.string()),
        ("tags", pa.list_(pa.string())),
        ("vec", pa.list_(pa.float32())),
    ]
)
LISTS = ["tags", "vec"]


def row(i: int) -> dict[str, Any]:
    """A row; real_writers.rs has the same."""
    return {
        "id": i,
        "at": BEGIN + dt.timedelta(seconds=i, milliseconds=250 if i % 4 == 1 else 0),
        "flag": None if i % 7 == 0 else i % 2 == 0,
        "small": None if i % 5 == 0 else i - 150,
        "big": i * 1_000_000_007,
        "ratio": None if i % 11 == 0 else i / 3,
        "rate": i / 8,
        "price": decimal.Decimal(i * 7 - 500).scaleb(-2),
        "day": (BEGIN + dt.timedelta(days=i)).date(),
        "seen": None if i % 13 == 0 else EPOCH + dt.timedelta(seconds=(i - 150) * 10_000_000),
        "name": None if i % 19 == 0 else f'wort {i} ü, "q"',
        "tags": [f"t{n}" for n in range(i % 3)],
        "vec": [float(i), -0.5, 0.0, 1.5],
    }


def pandas_files(table: pa.Table, out: pathlib.Path) -> None:
    # What pandas makes of it by itself: whole numbers with gaps become floats, flags with gaps become objects.
    frame = table.to_pandas()
    flat = frame.drop(columns=LISTS)
    frame.to_parquet(out / "pandas.parquet")
    frame.sample(frac=1, random_state=1).set_index("id").to_parquet(out / "pandas_index.parquet")
    frame.set_index("id").to_parquet(out / "pandas_range.parquet", index=True)
    frame[frame["id"] >= 0].sort_values("at", ascending=False).to_parquet(out / "pandas_sorted.parquet")
    frame.convert_dtypes().to_parquet(out / "pandas_nullable.parquet", compression="zstd")
    for codec in ["gzip", "brotli", "lz4", "none"]:
        frame.to_parquet(out / f"pandas_{codec}.parquet", compression=None if codec == "none" else codec)
    frame.to_csv(out / "pandas_lists.csv", index=False)
    flat.to_csv(out / "pandas.csv", index=False)
    flat.to_csv(out / "pandas_index.csv")
    flat.to_csv(out / "pandas_german.csv", index=False, sep=";", decimal=",", encoding="utf-8-sig")
    flat.to_csv(out / "pandas_utf16.csv", index=False, sep="\t", encoding="utf-16")
    flat.to_csv(out / "pandas_gzip.csv.gz", index=False)


def pyarrow_files(table: pa.Table, out: pathlib.Path) -> None:
    pq.write_table(table, out / "pyarrow.parquet")
    pq.write_table(table, out / "pyarrow_1_0.parquet", version="1.0", row_group_size=70)
    pq.write_table(table, out / "pyarrow_int96.parquet", use_deprecated_int96_timestamps=True)
    pq.write_table(table, out / "pyarrow_v2_pages.parquet", data_page_version="2.0", use_dictionary=False)
    pa.csv.write_csv(table.drop_columns(LISTS), out / "pyarrow.csv")
    pq.write_to_dataset(table.append_column("part", table["flag"]), out / "pyarrow_dataset", partition_cols=["part"])


def polars_files(table: pa.Table, out: pathlib.Path) -> None:
    frame = pl.from_arrow(table)
    assert isinstance(frame, pl.DataFrame)
    flat = frame.drop(LISTS)
    frame.write_parquet(out / "polars.parquet")
    frame.write_parquet(out / "polars_lz4.parquet", compression="lz4", row_group_size=64)
    flat.write_csv(out / "polars.csv")
    flat.write_csv(out / "polars_semicolons.csv", separator=";", include_bom=True, quote_style="always")


def duckdb_files(table: pa.Table, out: pathlib.Path) -> None:
    base = duckdb.connect()
    base.execute("SET TimeZone = 'UTC'")
    base.register("t", table)
    flat = f"(SELECT * EXCLUDE ({', '.join(LISTS)}) FROM t)"
    for name, source, options in [
        ("duckdb.parquet", "t", "FORMAT parquet"),
        ("duckdb_zstd.parquet", "t", "FORMAT parquet, COMPRESSION zstd, ROW_GROUP_SIZE 2048"),
        ("duckdb_variant.parquet", "(SELECT *, {'a': id, 'b': name}::VARIANT AS doc FROM t)", "FORMAT parquet"),
        ("duckdb.csv", flat, "FORMAT csv, HEADER"),
        ("duckdb_lists.csv", "t", "FORMAT csv, HEADER"),
        ("duckdb_tabs.csv", flat, "FORMAT csv, HEADER, DELIMITER '\t'"),
        ("duckdb_folder", "(SELECT *, id % 3 AS part FROM t)", "FORMAT parquet, PARTITION_BY (part)"),
    ]:
        base.execute(f"COPY {source} TO '{out / name}' ({options})")


def spark_files(table: pa.Table, out: pathlib.Path) -> None:
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    from pyspark.sql import SparkSession

    builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
    settings = {
        "spark.sql.session.timeZone": "UTC",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.sql.shuffle.partitions": "2",
    }
    for name, value in settings.items():
        builder = builder.config(name, value)
    spark = builder.getOrCreate()
    spark.sparkContext.setLogLevel("ERROR")
    # By way of a file: the shortest one that keeps every type.
    pq.write_table(table, out / "for_spark.tmp")
    frame = spark.read.parquet(str(out / "for_spark.tmp"))
    frame.write.parquet(str(out / "spark"))
    frame.drop(*LISTS).write.option("header", True).csv(str(out / "spark_csv"))
    spark.conf.set("spark.sql.parquet.outputTimestampType", "TIMESTAMP_MICROS")
    frame.withColumn("part", frame["id"] % 2).write.partitionBy("part").option("compression", "gzip").parquet(
        str(out / "spark_partitions")
    )
    variant = "parse_json(to_json(named_struct('a', id, 'b', name)))"
    for name, doc, is_shredded in [
        ("spark_variant", variant, False),
        ("spark_variant_shredded", variant, True),
        ("spark_variant_nested", f"array(named_struct('v', {variant}))", True),
        ("spark_variant_in_map", f"map('k', {variant})", False),
    ]:
        spark.conf.set("spark.sql.variant.writeShredding.enabled", is_shredded)
        frame.selectExpr("*", f"{doc} AS doc").write.parquet(str(out / name))
    spark.stop()
    (out / "for_spark.tmp").unlink()


def main() -> None:
    out = pathlib.Path(sys.argv[1])
    out.mkdir(parents=True, exist_ok=True)
    table = pa.Table.from_pylist([row(i) for i in range(ROWS)], schema=SCHEMA)
    writers: list[Callable[[pa.Table, pathlib.Path], None]] = [pandas_files, pyarrow_files, polars_files, duckdb_files]
    if shutil.which("java"):
        writers.append(spark_files)
    for write in writers:
        write(table, out)


if __name__ == "__main__":
    main()
