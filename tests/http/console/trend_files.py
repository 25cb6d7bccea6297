"""Encodes trends as docs/internals/data-health.md specifies, so that a test can start with months of checks."""

import struct
import zlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple

NONE, MODERATE, MAJOR = 10, 30, 40


class Point(NamedTuple):
    at_us: int
    level: int
    is_ignored: bool
    psi: float | None
    null_share: float | None
    mean: float | None


def encode(view_id: int, project: str, name: str, features: Mapping[str, Sequence[Point]]) -> bytes:
    """The file of version 1 of a view."""
    body = b"STOATRD1" + struct.pack("<Q", view_id) + _string(project) + _string(name)
    body += struct.pack("<II", 1, len(features))
    for feature, points in sorted(features.items()):
        body += _string(feature) + struct.pack("<I", len(points)) + b"".join(map(_point, points))
    return body + struct.pack("<I", zlib.crc32(body))


def _string(text: str) -> bytes:
    return struct.pack("<I", len(text)) + text.encode()


def _point(point: Point) -> bytes:
    figures = (b"\0" if value is None else struct.pack("<?d", True, value) for value in point[3:])
    return struct.pack("<qB?", *point[:3]) + b"".join(figures)
