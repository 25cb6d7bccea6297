"""Converts Arrow arrays to the encodings that the loader reads. Arrays that already fit are not copied."""

import numpy as np
import pyarrow as pa

_LARGE = {
    pa.string().id: pa.large_string(),
    pa.string_view().id: pa.large_string(),
    pa.binary().id: pa.large_binary(),
    pa.binary_view().id: pa.large_binary(),
}


def plain_array(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    if isinstance(column, pa.NumericArray):
        return column
    if isinstance(column.type, (pa.ListViewType, pa.LargeListViewType)):
        column = _list_of(_one_chunk(column))
    plain = _plain(column.type)
    return _one_chunk(column if plain == column.type else column.cast(plain))


def _one_chunk(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    if isinstance(column, pa.Array):
        return column
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def _list_of(views: pa.Array) -> pa.Array:
    """Converts list views to lists. A cast would not work, because pyarrow ignores the sizes of the views."""
    ends = views.value_lengths().fill_null(0).to_numpy().cumsum(dtype="int64")
    return pa.LargeListArray.from_arrays(np.append(0, ends), views.flatten(), mask=views.is_null())


def _plain(kind: pa.DataType) -> pa.DataType:
    if isinstance(kind, pa.BaseExtensionType):
        return kind if kind.extension_name == "arrow.uuid" else _plain(kind.storage_type)
    if pa.types.is_dictionary(kind):
        return _plain(kind.value_type)
    if isinstance(kind, pa.ListType | pa.LargeListType | pa.FixedSizeListType) and not pa.types.is_map(kind):
        items = _plain(kind.value_type)
        return kind if items == kind.value_type else pa.large_list(items)
    return _LARGE.get(kind.id, kind)
