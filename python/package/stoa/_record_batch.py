"""Arrow tables in the encodings that the loader reads. Columns that already have them are not copied."""

import numpy as np
import pyarrow as pa

from .errors import InvalidInput

_LARGE = {
    pa.string().id: pa.large_string(),
    pa.string_view().id: pa.large_string(),
    pa.binary().id: pa.large_binary(),
    pa.binary_view().id: pa.large_binary(),
}


def to_record_batch(table: pa.Table) -> pa.RecordBatch:
    arrays = []
    for name, column in zip(table.column_names, table.columns, strict=True):
        try:
            if isinstance(column.type, (pa.ListViewType, pa.LargeListViewType)):
                column = pa.chunked_array([_list_of(column.combine_chunks())])
            plain = _plain(column.type)
            chunks = column if plain == column.type else column.cast(plain)
            arrays.append(chunks.chunk(0) if chunks.num_chunks == 1 else chunks.combine_chunks())
        except pa.ArrowException as error:
            raise InvalidInput(f"column {name}: {error}") from None
    return pa.RecordBatch.from_arrays(arrays, table.column_names)


def _list_of(views: pa.Array) -> pa.Array:
    """pyarrow's cast ignores the sizes of list views."""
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
