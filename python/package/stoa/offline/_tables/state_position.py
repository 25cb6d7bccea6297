"""Stores the position of a format 1 state so that archivers from before cluster version 15 can continue from it.

They refuse a position with a timeline, and any new field of the state. So the whole position goes into the definition.
"""

from typing import Any

from ..._positions import without_timeline
from ...errors import InvalidInput


def encode_position(fields: dict[str, Any]) -> dict[str, Any]:
    full = fields["position"]
    if not full or (portable := _portable(full)) == full:
        return fields
    return fields | {"position": portable, "group": fields["group"] | {"position": full}}


def decode_position(fields: dict[str, Any]) -> dict[str, Any]:
    group = dict(fields["group"])
    full = group.pop("position", None)
    # An older archiver may have advanced the position, and left the definition unchanged.
    is_current = full and _portable(full) == fields["position"]
    return fields | {"group": group} | ({"position": full} if is_current else {})


def _portable(position: str) -> str:
    try:
        return without_timeline(bytes.fromhex(position)).hex()
    except InvalidInput, ValueError:
        # The archiver reports a damaged position. Readers do not need it.
        return position
