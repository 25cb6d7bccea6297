"""A hash of rows that depends neither on their order nor on how they are divided into batches.

History tables store it, so it must not change. It detects repeated inputs and is not cryptographic.
"""

from hashlib import blake2b

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from ..._encodings import plain_array

MODULUS = 1 << 128
# Hashing a byte of a string temporarily takes about 40 bytes.
_SLICE_BYTES = 1 << 20
_GOLDEN_RATIO = np.uint64(0x9E3779B97F4A7C15)

_Hashes = npt.NDArray[np.uint64]


def hash_rows(batch: pa.RecordBatch) -> int:
    """The hash of several batches is the sum of theirs, modulo `MODULUS`. A null counts as an absent column."""
    total, step = 0, max(len(batch) * _SLICE_BYTES // max(batch.nbytes, 1), 1)
    for start in range(0, len(batch), step):
        rows = _hash_values(batch.slice(start, step).to_struct_array())
        total += _exact_sum(_mix(rows)) + (_exact_sum(_mix(~rows)) << 64)
    return total % MODULUS


def _hash_values(values: pa.Array) -> _Hashes:
    """One hash per value, which is 0 for null."""
    hashes = np.zeros(len(values), np.uint64)
    if present := plain_array(values).drop_null():
        hashes[values.is_valid().to_numpy(zero_copy_only=False)] = _mix(_hash_present(present))
    return hashes


def _hash_present(values: pa.Array) -> _Hashes:
    kind = values.type
    if isinstance(kind, pa.BaseExtensionType):
        return _hash_present(values.storage)
    if pa.types.is_struct(kind):
        total = np.zeros(len(values), np.uint64)
        for field, child in zip(kind, values.flatten(), strict=True):
            salt = int.from_bytes(blake2b(field.name.encode(), digest_size=8).digest(), "little")
            total += _hash_values(child) * np.uint64(salt | 1)
        return total
    if pa.types.is_map(kind):
        values = values.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
    if pa.types.is_nested(kind):
        return _hash_runs(_hash_values(values.flatten()), values.value_lengths().to_numpy())
    if pa.types.is_floating(kind):
        return np.asarray(values.to_numpy(), np.float64).view(np.uint64)
    if pa.types.is_temporal(kind):
        values = values.view(pa.int64() if kind.bit_width == 64 else pa.int32())
    if pa.types.is_integer(values.type) or pa.types.is_boolean(kind):
        return np.asarray(values.to_numpy(zero_copy_only=False)).astype(np.uint64)
    values = (values.cast(pa.string()) if pa.types.is_decimal(kind) else values).cast(pa.large_binary())
    _, offsets, data = values.buffers()
    ends = np.frombuffer(offsets, np.int64, len(values) + 1, 8 * values.offset)
    return _hash_runs(np.frombuffer(data or b"", np.uint8)[ends[0] : ends[-1]].astype(np.uint64), np.diff(ends))


def _hash_runs(items: _Hashes, lengths: npt.NDArray[np.int64]) -> _Hashes:
    """One hash per run of consecutive items, which depends on their order."""
    ends = lengths.cumsum()
    positions = (np.arange(len(items)) - np.repeat(ends - lengths, lengths)).astype(np.uint64)
    sums = np.append(np.uint64(0), _mix(items + positions * _GOLDEN_RATIO).cumsum())
    return np.asarray(sums[ends] - sums[ends - lengths])


def _mix(values: _Hashes) -> _Hashes:
    """One step of SplitMix64."""
    values = values + _GOLDEN_RATIO
    values = (values ^ values >> np.uint64(30)) * np.uint64(0xBF58476D1CE4E5B9)
    values = (values ^ values >> np.uint64(27)) * np.uint64(0x94D049BB133111EB)
    return values ^ values >> np.uint64(31)


def _exact_sum(values: _Hashes) -> int:
    return (int((values >> np.uint64(32)).sum()) << 32) + int((values & np.uint64(0xFFFFFFFF)).sum())
