"""Random SQL expressions, each with a Python function that computes it for one row. It shares no code with Stoa."""

import math
import operator
import struct
from datetime import timedelta
from decimal import ROUND_HALF_UP, Decimal

LITERALS = {
    "bool": {"TRUE": True, "false": False},
    "int": {"0": 0, "3": 3, "-2": -2, "4611686018427387904": 2**62},
    "float": {"0.0": 0.0, "2.5": 2.5, "-.5": -0.5, "1e308": 1e308},
    "str": {"''": "", "'it''s'": "it's"},
}


def strict(function):
    """Null if an argument is null or the result is undefined."""

    def apply(*values):
        try:
            return None if None in values else function(*values)
        except ArithmeticError, ValueError:
            return None

    return apply


def skipping_nulls(choose):
    return lambda *values: choose([value for value in values if value is not None] or [None])


def all_true(*values):
    return False if False in values else None if None in values else True


def any_true(*values):
    return True if True in values else None if None in values else False


def _rules():
    """Result type, SQL template, argument types, function."""
    equal, at_most = strict(operator.eq), strict(operator.le)
    for kind in ("int", "float"):
        for sign, function in {"+": operator.add, "-": operator.sub, "*": operator.mul}.items():
            yield kind, f"{{}} {sign} {{}}", [kind, kind], strict(function)
        yield kind, "- {}", [kind], strict(operator.neg)
        yield kind, "abs({})", [kind], strict(abs)
        yield "float", "{} / {}", [kind, "int"], strict(lambda a, b: float(a) / float(b))
        yield "bool", "CAST({} AS Bool)", [kind], strict(bool)
    for kind in ("bool", "int", "float"):
        yield "int", "CAST({} AS BIGINT)", [kind], strict(int)
        yield "float", "CAST({} AS Float64)", [kind], strict(float)
        yield "float", "CAST({} AS Float32)", [kind], strict(lambda a: struct.unpack("<f", struct.pack("<f", a))[0])
    for kind in ("bool", "int", "float", "str", "time"):
        for sign, name in {"=": "eq", "<>": "ne", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}.items():
            yield "bool", f"{{}} {sign} {{}}", [kind, kind], strict(getattr(operator, name))
        yield "bool", "{} IS NOT NULL", [kind], lambda a: a is not None
        yield "bool", "{} BETWEEN {} AND {}", [kind] * 3, lambda a, b, c: all_true(at_most(b, a), at_most(a, c))
        yield "bool", "{} IN ({}, {})", [kind] * 3, lambda a, b, c: any_true(equal(a, b), equal(a, c))
        yield kind, "CASE WHEN {} THEN {} ELSE {} END", ["bool", kind, kind], lambda a, b, c: b if a else c
        yield kind, "coalesce({}, {}, {})", [kind] * 3, skipping_nulls(operator.itemgetter(0))
        yield kind, "least({}, {})", [kind] * 2, skipping_nulls(min)
        yield kind, "greatest({}, {})", [kind] * 2, skipping_nulls(max)
        yield kind, "nullif({}, {})", [kind] * 2, lambda a, b: None if a == b else a
    for name in ("floor", "ceil", "sqrt", "exp", "ln", "log10", "log1p"):
        yield "float", name + "({})", ["float"], strict(getattr(math, name, math.log))
    yield "float", "round({})", ["float"], strict(lambda a: Decimal(a).to_integral_value(ROUND_HALF_UP))
    yield "float", "power({}, {})", ["float", "int"], strict(math.pow)
    yield "float", "{} % {}", ["float", "float"], strict(math.fmod)
    yield "float", "dot({}, {})", ["vector"] * 2, strict(lambda a, b: sum(map(operator.mul, a, b, strict=False)))
    yield "float", "seconds_between({}, {})", ["time"] * 2, strict(lambda a, b: (b - a).total_seconds())
    yield "float", "days_between({}, {})", ["time"] * 2, strict(lambda a, b: (b - a) / timedelta(days=1))
    yield "int", "{} % {}", ["int", "int"], strict(lambda a, b: abs(a) % abs(b) * (-1 if a < 0 else 1))
    yield "int", "hour({})", ["time"], strict(lambda a: a.hour)
    yield "int", "isodow({})", ["time"], strict(lambda a: a.isoweekday())
    yield "int", "CASE WHEN {} THEN 1 WHEN {} THEN 2 END", ["bool"] * 2, lambda a, b: 1 if a else 2 if b else None
    yield "bool", "{} AND {}", ["bool"] * 2, all_true
    yield "bool", "{} OR {}", ["bool"] * 2, any_true
    yield "bool", "NOT {}", ["bool"], strict(operator.not_)


RULES = list(_rules())


def in_range(kind, value):
    if value is not None and kind == "float":
        return float(value) if math.isfinite(value) else None
    return None if value is None or (kind == "int" and not -(2**63) <= value < 2**63) else value


def generate(rng, rule, names, depth):
    """An expression with `rule` at its root, and its function of a row. `names` lists the columns of each type."""

    def argument(kind):
        if depth and kind != "vector" and rng.random() < 0.4:
            text, compute = generate(rng, rng.choice([one for one in RULES if one[0] == kind]), names, depth - 1)
            return f"({text})", compute
        if depth and kind in LITERALS and rng.random() < 0.3:
            text, value = rng.choice(list(LITERALS[kind].items()))
            return text, lambda _: value
        name = rng.choice([one for one in names[kind] if one not in used] or names[kind])
        used.add(name)
        return name, lambda row: in_range(kind, row[name])

    (result, template, kinds, function), used = rule, set()
    texts, arguments = zip(*map(argument, kinds), strict=True)
    return template.format(*texts), lambda row: in_range(result, function(*(one(row) for one in arguments)))
