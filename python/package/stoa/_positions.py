"""Change stream positions for releases from before cluster version 15. See protocol/src/topology/change_position.rs."""

import struct
import zlib

from .errors import InvalidInput

_VERSION = b"\x01"
_INCARNATION_AT = 25
_INCARNATION_MASK = (1 << 10) - 1
_U32 = struct.Struct("<I")


def without_timeline(position: bytes) -> bytes:
    """Converts a position for clients from before cluster version 15. No client can then detect a rollback of it."""
    body = bytearray(position[: -_U32.size])
    if body[:1] != _VERSION or len(body) < _INCARNATION_AT + _U32.size or _with_checksum(body) != position:
        raise InvalidInput("this is not a change stream position")
    _U32.pack_into(body, _INCARNATION_AT, _U32.unpack_from(body, _INCARNATION_AT)[0] & _INCARNATION_MASK)
    return _with_checksum(body)


def _with_checksum(body: bytearray) -> bytes:
    return bytes(body) + _U32.pack(zlib.crc32(body))
