package stoa.client;

import java.nio.ByteBuffer;
import org.apache.arrow.vector.types.Types.MinorType;
import stoa.client.Layout.Slot;

/** Copies the logged rows of an answer's columns, bit for bit, in the binary format of a log request. */
final class ColumnPacker {
    private final Batch batch;
    private final ByteBuffer data;
    /** Null for all rows. */
    private final int[] shown;

    private final int rows;

    ColumnPacker(Batch batch, int[] shown, int rows) {
        this.batch = batch;
        this.data = batch.data();
        this.shown = shown;
        this.rows = rows;
    }

    /** The answer's row for a logged row. */
    int row(int at) {
        return shown == null ? at : shown[at];
    }

    /** The number of bytes that {@link #put} writes. */
    long size(Slot slot) {
        long size = 1 + (batch.hasNulls(slot) ? (rows + 7) / 8 : 0);
        if (width(slot) > 0) {
            return size + (long) rows * width(slot);
        }
        for (int at = 0; at < rows; at++) {
            size += Integer.BYTES + variableSize(slot, row(at));
        }
        return size;
    }

    void put(Slot slot, ByteBuffer out) {
        out.put((byte) (batch.hasNulls(slot) ? 1 : 0));
        if (batch.hasNulls(slot)) {
            putValidity(slot, out);
        }
        putValues(slot, out);
    }

    void putValues(Slot slot, ByteBuffer out) {
        int width = width(slot);
        if (width == 0 || slot.type() == MinorType.BIT) {
            for (int at = 0; at < rows; at++) {
                putValue(slot, row(at), out);
            }
            return;
        }
        int start = batch.start((slot.items() == null ? slot : slot.items()).buffer() + 1);
        if (shown == null) {
            copy(start, rows * width, out);
            return;
        }
        for (int row : shown) {
            switch (width) {
                case 1 -> out.put(data.get(start + row));
                case 4 -> out.putInt(data.getInt(start + 4 * row));
                case 8 -> out.putLong(data.getLong(start + 8 * row));
                default -> copy(start + width * row, width, out);
            }
        }
    }

    private void putValidity(Slot slot, ByteBuffer out) {
        if (shown == null) {
            copy(batch.start(slot.buffer()), (rows + 7) / 8, out);
            return;
        }
        for (int first = 0; first < rows; first += 8) {
            int bits = 0;
            for (int at = first; at < Math.min(rows, first + 8); at++) {
                bits |= batch.isNull(slot, shown[at]) ? 0 : 1 << (at - first);
            }
            out.put((byte) bits);
        }
    }

    /** A Bool, a string or a list. */
    private void putValue(Slot slot, int row, ByteBuffer out) {
        if (slot.type() == MinorType.BIT) {
            out.put((byte) batch.integer(slot, row));
            return;
        }
        int first = offset(slot, row), end = offset(slot, row + 1);
        out.putInt((int) variableSize(slot, row));
        Slot items = slot.items();
        if (items == null) {
            copy(batch.start(slot.buffer() + 2) + first, end - first, out);
        } else if (items.bits() >= Byte.SIZE) {
            copy(batch.start(items.buffer() + 1) + first * width(items), (end - first) * width(items), out);
        } else {
            for (int item = first; item < end; item++) {
                putValue(items, item, out);
            }
        }
    }

    private long variableSize(Slot slot, int row) {
        int first = offset(slot, row), end = offset(slot, row + 1);
        Slot items = slot.items();
        if (items == null || first == end) {
            return end - first;
        }
        return width(items) > 0
                ? (long) (end - first) * width(items)
                : (long) Integer.BYTES * (end - first) + offset(items, end) - offset(items, first);
    }

    private int offset(Slot slot, int row) {
        return data.getInt(batch.start(slot.buffer() + 1) + Integer.BYTES * row);
    }

    private void copy(int start, int bytes, ByteBuffer out) {
        data.get(start, out.array(), out.position(), bytes);
        out.position(out.position() + bytes);
    }

    /** The bytes of each value, or 0 if they vary. */
    private static int width(Slot slot) {
        return slot.type() == MinorType.FIXED_SIZE_LIST ? Float.BYTES * slot.width() : (slot.bits() + 7) / 8;
    }
}
