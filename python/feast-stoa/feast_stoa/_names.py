"""Stoa names for Feast names. `stoa import feast` follows the same rules (connectors/definitions/src/import/feast).

Stored rows are found by these names, so the rules must not change.
"""

import functools
import hashlib
import re

_NAME_LENGTH_MAX = 64


def name_for(name: str) -> str:
    """The name of a new project, feature group, key column or feature."""
    simple = simplified(name)
    return simple if name.isascii() and len(simple) <= _NAME_LENGTH_MAX else hashed(name)


def simplified(name: str) -> str:
    """Lowercase, with `_` for unsupported characters. Different names can give the same result."""
    simple = re.sub(r"[^a-zA-Z0-9]", "_", name).lower()
    return simple if simple[:1].isalpha() else f"x{simple}"


@functools.lru_cache(maxsize=65_536)
def hashed(name: str, variant: str = "") -> str:
    """A name that no other name or variant gives. A valid name without a variant stays as it is."""
    if not variant and re.fullmatch(r"[a-z][a-z0-9_]{0,63}", name):
        return name
    like = re.sub(r"[^a-z0-9]+", "_", name.lower()).lstrip("_0123456789")[:55] or "x"
    return like + "_" + hashlib.sha256(f"{name}\0{variant}".encode()).hexdigest()[:8]


def spellings(name: str) -> list[str]:
    """The names that existing definitions may use, the unambiguous one first."""
    simple = simplified(name)
    return list(dict.fromkeys([hashed(name), *([simple] if len(simple) <= _NAME_LENGTH_MAX else [])]))
