"""Encoders for `View.fit`. `feature` is the name of a feature, key or input of the view, or an `Impute` of one.

Each becomes an on-demand feature. Its `name` defaults to the feature's name with a suffix, such as `price_scaled`.
"""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Literal

__all__ = ["Buckets", "Encoder", "Hash", "Impute", "MinMaxScale", "OneHot", "Ordinal", "RobustScale", "StandardScale"]


@dataclass(frozen=True)
class Impute:
    """Replaces nulls with `value` if it is given, and otherwise with a statistic of the training rows."""

    feature: str
    strategy: Literal["mean", "median", "most_frequent"] = "mean"
    _: KW_ONLY
    value: float | str | None = None
    name: str | None = None


@dataclass(frozen=True)
class StandardScale:
    """Subtracts the mean, and divides by the standard deviation."""

    feature: str | Impute
    _: KW_ONLY
    name: str | None = None


@dataclass(frozen=True)
class MinMaxScale:
    """Maps the training range to 0 to 1. Values outside it are not clipped."""

    feature: str | Impute
    _: KW_ONLY
    name: str | None = None


@dataclass(frozen=True)
class RobustScale:
    """Subtracts the median, and divides by the interquartile range."""

    feature: str | Impute
    _: KW_ONLY
    name: str | None = None


@dataclass(frozen=True)
class Buckets:
    """Numbers up to `count` buckets with equally many training rows, from 0. `edges` replace the quantiles."""

    feature: str | Impute
    count: int = 5
    _: KW_ONLY
    edges: Sequence[float] | None = None
    name: str | None = None


@dataclass(frozen=True)
class Hash:
    """Hashes a string or an integer to a number from 0 to `buckets - 1`. It learns nothing from the training rows."""

    feature: str | Impute
    buckets: int
    _: KW_ONLY
    name: str | None = None


@dataclass(frozen=True)
class Ordinal:
    """Numbers the sorted training values, or the given `categories`, from 0. An unknown value is -1.

    A null stays null if the training rows or `categories` have one, and is otherwise unknown.
    """

    feature: str | Impute
    _: KW_ONLY
    categories: Sequence[str | int | None] | None = None
    name: str | None = None


@dataclass(frozen=True)
class OneHot:
    """An array with one column per sorted training value, given category or bucket. An unknown value is all zeros.

    A null has a column if the training rows or `categories` have one, and is otherwise unknown.
    """

    feature: str | Impute | Buckets | Hash
    _: KW_ONLY
    categories: Sequence[str | int | None] | None = None
    name: str | None = None


Encoder = Impute | StandardScale | MinMaxScale | RobustScale | Buckets | Hash | Ordinal | OneHot
