"""The same rows in every form that the libraries have for them. Each function takes a dict of lists."""

from collections import namedtuple

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa


def by_column(convert):
    return lambda rows: {name: convert(values) for name, values in rows.items()}


def dicts(rows):
    return [dict(zip(rows, values, strict=True)) for values in zip(*rows.values(), strict=True)]


def named_tuples(rows):
    row = namedtuple("Row", rows)
    return [row(**values) for values in dicts(rows)]


def objects(values):
    return np.fromiter(values, object, len(values))


def masked(values):
    """Under the mask lies another value of the column, which must not show. Lists become masked arrays too."""
    present = next(value for value in values if value is not None)
    filled = [present if value is None else value for value in values]
    data = objects([masked(cell) for cell in filled]) if isinstance(present, list) else np.array(filled)
    return np.ma.array(data, mask=[value is None for value in values])


def numpy_scalars(values):
    return [np.ma.masked if value is None else item for value, item in zip(values, masked(values).data, strict=True)]


def structured(rows):
    columns = by_column(masked)(rows)
    records = np.ma.empty(len(dicts(rows)), [(name, column.dtype) for name, column in columns.items()])
    for name, column in columns.items():
        records[name] = column
    return records


def shuffled_index(frame):
    return frame.set_axis(np.roll(np.arange(len(frame)), 1))


def categorical(values):
    return pd.Series(values, dtype=object if any(isinstance(value, list | dict) for value in values) else "category")


def chunked(rows):
    table = pa.table(rows)
    return pa.concat_tables([table[:1], table[1:]])


def dictionary(values):
    array = pa.array(values)
    return array.dictionary_encode() if pa.types.is_primitive(array.type) or array.type == pa.string() else array


def query(rows):
    return duckdb.from_arrow(pa.table(rows))


FORMS = {
    "lists": dict,
    "tuples": by_column(tuple),
    "iterators": by_column(iter),
    "dicts": dicts,
    "iterator of dicts": lambda rows: iter(dicts(rows)),
    "named tuples": named_tuples,
    "NumPy objects": by_column(objects),
    "NumPy masked": by_column(masked),
    "NumPy masked scalars": by_column(numpy_scalars),
    "NumPy structured": structured,
    "pandas": pd.DataFrame,
    "pandas objects": lambda rows: shuffled_index(pd.DataFrame(rows, dtype=object)),
    "pandas nullable": lambda rows: pd.DataFrame(rows).convert_dtypes(),
    "pandas nullable scalars": lambda rows: by_column(list)(pd.DataFrame(rows).convert_dtypes()),
    "pandas on Arrow": lambda rows: pa.table(rows).to_pandas(types_mapper=pd.ArrowDtype),
    "pandas from Arrow": lambda rows: pa.table(rows).to_pandas(date_as_object=False, coerce_temporal_nanoseconds=True),
    "pandas categorical": lambda rows: pd.DataFrame(by_column(categorical)(rows)),
    "pandas sparse": lambda rows: pd.DataFrame(
        by_column(lambda values: pd.arrays.SparseArray(pd.Series(values)))(rows)
    ),
    "pandas index": lambda rows: pd.DataFrame(rows).set_index(list(rows)[:2]),
    "pandas Series": lambda rows: dict(pd.DataFrame(rows).items()),
    "pandas arrays": by_column(lambda values: pd.Series(values).convert_dtypes().array),
    "Polars": pl.DataFrame,
    "Polars lazy": lambda rows: pl.DataFrame(rows).lazy(),
    "Polars Series": by_column(pl.Series),
    "Arrow": chunked,
    "Arrow batch": pa.record_batch,
    "Arrow reader": lambda rows: chunked(rows).to_reader(),
    "Arrow dictionaries": by_column(dictionary),
    "Arrow scalars": by_column(lambda values: list(pa.array(values))),
    "DuckDB relation": query,
    "DuckDB pandas": lambda rows: query(rows).df(),
    "DuckDB NumPy": lambda rows: query(rows).fetchnumpy(),
}
