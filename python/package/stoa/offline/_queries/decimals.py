"""Sums and comparisons of decimals, as SQL for any `Engine`. As online, they are computed from unscaled integers.

An engine fails or drops terms when a partial sum exceeds 38 digits. Each integer is therefore split into a high part
and its low 25 digits, which are summed separately and cannot overflow for up to 10^12 events.
"""

_LOW_LIMIT = 10**25
_INTEGER_MAX = 10**38 - 1
# The online accumulator has 128 bits.
_ONLINE_SUM_LIMIT = 2.0**127


def scale_of(kind: str) -> int | None:
    """The decimal places of a feature type, or None if it is not a decimal."""
    return int(kind.removeprefix("Decimal128(")[:-1]) if kind.startswith("Decimal128(") else None


def unscaled(decimal: str) -> str:
    """The digits of a decimal as an integer. Spark can print it with an exponent, but keeps the same digits."""
    return f"CAST(replace(split_part(CAST({decimal} AS STRING), 'E', 1), '.', '') AS DECIMAL(38, 0))"


def sortable(integer: str, scale: int) -> str:
    """An unscaled number as the text that `Filter::exact_sql` in protocol/src/expression/filter.rs compares."""
    digits = f"rpad(lpad(replace(CAST({integer} AS STRING), '-', ''), {39 + scale}, '0'), 77, '0')"
    return f"CASE WHEN {integer} < 0 THEN '-' || translate({digits}, '0123456789', '9876543210') ELSE {digits} END"


def split(integer: str) -> tuple[str, str]:
    """The high and the low part. The high one has at most 13 digits, so a float gives it exactly."""
    low = f"{integer} % {_literal(_LOW_LIMIT)}"
    return f"CAST(CAST({integer} - {low} AS DOUBLE) / {_LOW_LIMIT:e} AS DECIMAL(38, 0))", low


def exact_sum(high: str, low: str) -> str:
    """The integer that the sums of both parts stand for, or null if it has more than 38 digits."""
    # The high part alone can exceed 38 digits when the result does not, so it is added in two halves.
    half = f"{high} * {_literal(_LOW_LIMIT // 2)}"
    # Spark rounds a decimal to 34 digits when it negates it, also in `abs`. `half` has fewer significant ones.
    rest, limit = f"{half} + {low}", _literal(_INTEGER_MAX)
    return f"""CASE
        WHEN abs({high}) > {_INTEGER_MAX * 3 // 2 // _LOW_LIMIT} THEN NULL
        WHEN {rest} BETWEEN abs({half}) - {limit} AND {limit} - abs({half}) THEN {rest} + {half} END"""


def float_sum(high: str, low: str) -> str:
    """`exact_sum` as a float, with the larger range that a mean has online."""
    rough = f"CAST({high} AS DOUBLE) * {_LOW_LIMIT:e} + CAST({low} AS DOUBLE)"
    in_range = f"CASE WHEN abs({rough}) < {_ONLINE_SUM_LIMIT!r} THEN {rough} END"
    return f"coalesce(CAST({exact_sum(high, low)} AS DOUBLE), {in_range})"


def _literal(integer: int) -> str:
    return f"CAST('{integer}' AS DECIMAL(38, 0))"
