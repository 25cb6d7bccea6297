"""Values that engines are likely to disagree on, and a call of every operator and function."""

import itertools
import math
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import get_args

import pyarrow as pa

import stoa
from expression_model import RULES
from stoa._arrow import type_of

NAN, INF = math.nan, math.inf
DIGITS_MAX = 10**38 - 1


def decimals(scale, *digits):
    return f"Decimal128({scale})", [Decimal(f"{one}e-{scale}") for one in digits]


# Each column's type and values. An infinity widens a file's statistics so far that they include NaN, so some columns
# have none. Where a sum can overflow, the large values have one sign, because rounding depends on their order.
COLUMNS = {
    "flag": ("Bool", [False, True]),
    "int8": ("Int8", [-128, -1, 0, 2, 127]),
    "int16": ("Int16", [-(2**15), 2, 2**15 - 1]),
    "int32": ("Int32", [-(2**31), 0, 2, 2**24 + 1, 2**31 - 1]),
    "int64": ("Int64", [-(2**63), -(2**63) + 1, -1, 0, 2**63 - 2, 2**63 - 1]),
    "inexact": ("Int64", [2**53 - 1, 2**53, 2**53 + 1, 2**53 + 3]),
    "two_or_nan": ("Float64", [2.0, NAN]),
    "narrow_or_nan": ("Float32", [0.1, 2.0, 3.0, NAN, -NAN]),
    "zeros": ("Float64", [0.0, -0.0, NAN]),
    "narrow": ("Float32", [-INF, -1.5, -0.0, 0.0, 1e-45, 2.0**24, 3.4e38, INF, NAN]),
    "wide": ("Float64", [-INF, -0.0, 5e-324, 0.1, 2.0**53, 1e308, 1.7e308, INF, NAN]),
    "cents": decimals(2, -1999, 0, 10, 200, 10**17 + 1, 10**17 + 2, 10**17 + 9),
    "whole": decimals(0, 2, 2**53 + 1, 10**25, 6 * 10**37, DIGITS_MAX),
    "fine": decimals(20, -25 * 10**36, -(10**25) + 1, 10**19, 10**19 + 1, 10**25, 25 * 10**36),
    "fraction": decimals(38, -DIGITS_MAX, -(10**37), -120, 0, -1),
    "day": ("Date", [date(1, 1, 1), date(1969, 12, 31), date(2024, 2, 29), date(9999, 12, 31)]),
    "moment": ("Timestamp", [datetime(year, 12, 31, 23, 59, 59, 999_999, UTC) for year in (1, 1582, 1969, 9999)]),
    "text": ("String", ["", "\0", "a", "a ", "B", "it's \\", "\uffff", "😀", "é" * 100, "é" * 100 + "a"]),
    "bytes": ("Binary", [b"", b"\0", b"\0\0", b"\xff"]),
    "document": ("Json", ["{}", "[1]"]),
    "vector": ("FixedArray<Float32, 2>", [[0.0, -0.0], [2.0, NAN], [2.0, 0.1], [INF, 3.4e38]]),
    "floats": ("Array<Float64>", [[], [2.0], [NAN], [2.0, NAN], [-0.0, 0.0]]),
    "integers": ("Array<Int64>", [[], [2], [-(2**63), 2**63 - 1]]),
}
TYPES = {name: kind for name, (kind, _) in COLUMNS.items()}


def columns_of(*kinds):
    return [name for name, kind in TYPES.items() if kind.startswith(kinds)]


NUMBERS = columns_of("Int", "Float", "Decimal")
ORDERED = NUMBERS + columns_of("Date", "Timestamp")
ITEMS = columns_of(*get_args(stoa.types.ItemType))
SCALARS = ORDERED + columns_of("Bool", "String", "Binary")

# For each kind of argument: the columns, and the constants. A float parameter also takes an integer.
ARGUMENTS = {
    "bool": (columns_of("Bool"), ["TRUE", "FALSE"]),
    "int": (columns_of("Int"), ["0", "2", "-1", "9007199254740992", "9223372036854775807", "-9223372036854775807"]),
    "float": (NUMBERS, ["0.0", "-0.0", "0.1", "2", "2.5", "-1e308", "9007199254740992.0", "9223372036854775808.0"]),
    "str": (columns_of("String"), ["''", "'a'", "'it''s \\'", "'\uffff'"]),
    "time": (columns_of("Date", "Timestamp"), ["now()"]),
    "vector": (columns_of("FixedArray"), []),
    "list": (columns_of("Array<Float", "FixedArray"), []),
    "integers": (columns_of("Array<Int"), []),
}
TABLES = {"edges": [-0.0, 2.0, 2.0**53], "levels": [0, 1, 4], "codes": [2, -(2**63), None], "words": ["", "a", "😀"]}
_FUNCTIONS = {
    "float": "sin cos tan asin acos atan radians degrees",
    "float float": "atan2",
    "float int": "round",
    "time": "year quarter month week day dayofyear dayofweek minute second",
    "str": "length lower upper trim ltrim rtrim",
    "str str": "contains starts_with ends_with strpos trim concat",
    "str int": "substr left right concat",
    "str int int": "substr",
    "str str int": "split_part",
    "str str str": "replace",
    "list": "length",
    "list float": "list_contains list_position",
    "list int": "list_extract",
    "list list": "list_cosine_similarity list_dot_product list_distance",
    "integers int": "list_contains list_position list_extract",
}
# Each template, with the kinds of its arguments.
CALLS = [(template, kinds) for _, template, kinds, _ in RULES]
CALLS += [
    (f"{name}({', '.join('{}' for _ in kinds.split())})", kinds.split())
    for kinds, names in _FUNCTIONS.items()
    for name in names.split()
]
CALLS += [
    (form, [kind] * 3) for form in ("{} NOT IN ({}, {})", "{} NOT BETWEEN {} AND {}") for kind in ("float", "str")
]
CALLS += [
    ("{} IS NULL", ["float"]),
    ("{} IN ({}, NULL)", ["float", "float"]),
    ("NOT ({} < {} OR {} = {}) AND {}", ["float", "float", "str", "str", "bool"]),
    ("{} || {}", ["str", "int"]),
    ("{} * pi()", ["float"]),
    ("seconds_between({}, now())", ["time"]),
    ("hour(timezone('Europe/Berlin', moment))", []),
    ("bucket({}, edges)", ["float"]),
    ("interpolate({}, edges, levels)", ["float"]),
    ("ordinal({}, codes)", ["int"]),
    ("one_hot({}, words)", ["str"]),
    ("hash_bucket({}, 7)", ["int"]),
]
# The calls that a filter can have: comparisons and logic, on anything but times.
_CONDITION = re.compile(r"(\{\}|[ (),<>=!]|AND|OR|NOT|IN|BETWEEN|IS|NULL)+")
CONDITIONS = [(template, kinds) for template, kinds in CALLS if _CONDITION.fullmatch(template) and "time" not in kinds]


def expressions(rng, calls, count=None):
    """Each call with `count` different columns as its first argument, or with all. The other arguments are random."""
    for template, kinds in calls:
        first = ARGUMENTS[kinds[0]][0] if kinds else [None]
        for column in rng.sample(first, min(count or len(first), len(first))):
            others = (rng.choice(rng.choice([names for names in ARGUMENTS[kind] if names])) for kind in kinds[1:])
            yield template.format(column, *others)


def random_rows(rng, keys, times):
    """One row per key and time. Each value of a column, and null, occurs about equally often."""
    columns = {"id": pa.array(keys), "at": pa.array(times)}
    for name, (kind, values) in COLUMNS.items():
        drawn = list(itertools.islice(itertools.cycle([None, *values]), len(keys)))
        columns[name] = pa.array(rng.sample(drawn, len(drawn)), type_of(kind))
    return pa.table(columns)
