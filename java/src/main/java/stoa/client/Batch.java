package stoa.client;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.FloatBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.arrow.flatbuf.Buffer;
import org.apache.arrow.flatbuf.FieldNode;
import org.apache.arrow.flatbuf.Message;
import org.apache.arrow.flatbuf.MessageHeader;
import org.apache.arrow.flatbuf.RecordBatch;
import org.apache.arrow.memory.ArrowBuf;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.ipc.message.ArrowFieldNode;
import org.apache.arrow.vector.types.Types.MinorType;
import stoa.client.Layout.Slot;

/**
 * A validated Arrow record batch in one off-heap buffer. Numbers are read in place, because building a vector for each
 * column costs more than the rest of a read.
 */
final class Batch implements AutoCloseable {
    private final int[] lengths;
    private final int[] nullCounts;
    private final int[] starts;
    private final int[] sizes;
    private final BufferAllocator allocator;
    private final ArrowBuf memory;
    private final ByteBuffer data;

    /** Copies the next batch of a little-endian stream. Throws a RuntimeException if it is malformed. */
    Batch(Layout layout, ByteBuffer stream, int rows, BufferAllocator allocator) {
        Message message = Message.getRootAsMessage(nextMessage(stream));
        require(message.headerType() == MessageHeader.RecordBatch, "no record batch");
        var header = (RecordBatch) message.header(new RecordBatch());
        require(header.length() == rows, "it does not have the requested number of rows");
        require(header.compression() == null, "it is compressed");
        require(header.nodesLength() == layout.nodes() && header.buffersLength() == layout.buffers(), "wrong shape");
        int bytes = within(message.bodyLength(), stream.remaining());
        lengths = new int[layout.nodes()];
        nullCounts = new int[layout.nodes()];
        var nodes = header.nodesVector();
        var node = new FieldNode();
        for (int at = 0; at < lengths.length; at++) {
            lengths[at] = within(nodes.get(node, at).length(), Integer.MAX_VALUE);
            nullCounts[at] = within(node.nullCount(), lengths[at]);
        }
        starts = new int[layout.buffers()];
        sizes = new int[layout.buffers()];
        var buffers = header.buffersVector();
        var buffer = new Buffer();
        for (int at = 0; at < starts.length; at++) {
            starts[at] = within(buffers.get(buffer, at).offset(), bytes);
            sizes[at] = within(buffer.length(), bytes - starts[at]);
        }
        ByteBuffer body = stream.slice(stream.position(), bytes).order(ByteOrder.LITTLE_ENDIAN);
        for (Slot slot : layout.slots) {
            require(lengths[slot.node()] == rows, "a column has the wrong length");
            validate(slot, body);
        }
        this.allocator = allocator;
        memory = allocator.buffer(Math.max(1, bytes));
        data = memory.nioBuffer(0, bytes).order(ByteOrder.LITTLE_ENDIAN).put(body);
    }

    /**
     * Throws IllegalStateException if this JVM cannot hold a batch. Arrow allocates without access to {@code java.nio},
     * and needs it only to wrap the memory in a ByteBuffer.
     */
    static void checkMemoryAccess(BufferAllocator allocator) {
        try (ArrowBuf probe = allocator.buffer(1)) {
            probe.nioBuffer(0, 1);
        } catch (UnsupportedOperationException denied) {
            Module arrow = ArrowBuf.class.getModule();
            throw new IllegalStateException(
                    "Arrow cannot access java.nio; start the JVM with --add-opens=java.base/java.nio="
                            + (arrow.isNamed() ? arrow.getName() : "ALL-UNNAMED"),
                    denied);
        }
    }

    /** Consumes the metadata of one IPC message. */
    static ByteBuffer nextMessage(ByteBuffer stream) {
        require(stream.getInt() == -1, "it is not in Arrow format");
        int bytes = within(stream.getInt(), stream.remaining());
        ByteBuffer message = stream.slice(stream.position(), bytes);
        stream.position(stream.position() + bytes);
        return message;
    }

    static void require(boolean condition, String otherwise) {
        if (!condition) {
            throw new IllegalArgumentException(otherwise);
        }
    }

    /** The body, which the caller must read only by index. */
    ByteBuffer data() {
        return data;
    }

    /** The offset of a buffer in {@link #data}. */
    int start(int buffer) {
        return starts[buffer];
    }

    boolean hasNulls(Slot slot) {
        return nullCounts[slot.node()] > 0;
    }

    boolean isNull(Slot slot, int row) {
        return nullCounts[slot.node()] > 0 && bit(starts[slot.buffer()], row) == 0;
    }

    /** A value of at most 64 bits, sign-extended. */
    long integer(Slot slot, int row) {
        int start = starts[slot.buffer() + 1];
        return switch (slot.bits()) {
            case 1 -> bit(start, row);
            case 8 -> data.get(start + row);
            case 16 -> data.getShort(start + 2 * row);
            case 32 -> data.getInt(start + 4 * row);
            default -> data.getLong(start + 8 * row);
        };
    }

    double floating(Slot slot, int row) {
        int start = starts[slot.buffer() + 1];
        return slot.bits() == 32 ? data.getFloat(start + 4 * row) : data.getDouble(start + 8 * row);
    }

    /**
     * Copies a column of floats, integers, booleans or fixed-size lists as in {@link Column#fill}. The whole column is
     * one run without tests of validity or type, and the nulls are replaced afterwards.
     */
    void fill(Slot slot, float[] into, int offset, int stride, float missing) {
        int rows = lengths[slot.node()], width = slot.width();
        int start = starts[(slot.items() == null ? slot : slot.items()).buffer() + 1];
        switch (slot.type()) {
            case FLOAT4 -> copyFloats(start, rows, into, offset, stride);
            case FLOAT8 -> copyDoubles(start, rows, into, offset, stride);
            case INT -> copyInts(start, rows, into, offset, stride);
            case BIGINT -> copyLongs(start, rows, into, offset, stride);
            case FIXED_SIZE_LIST -> {
                FloatBuffer items = data.slice(start, 4 * rows * width)
                        .order(ByteOrder.LITTLE_ENDIAN)
                        .asFloatBuffer();
                for (int row = 0; row < rows; row++) {
                    items.get(into, offset + row * stride, width);
                }
            }
            default -> {
                for (int row = 0; row < rows; row++) {
                    into[offset + row * stride] = integer(slot, row);
                }
            }
        }
        if (nullCounts[slot.node()] > 0) {
            replaceNulls(slot, into, offset, stride, missing);
        }
    }

    /** A vector that shares this batch's memory. The caller closes it. */
    FieldVector vector(Slot slot) {
        FieldVector vector = slot.field().createVector(allocator);
        try {
            load(slot, vector);
            vector.setValueCount(lengths[slot.node()]);
            return vector;
        } catch (RuntimeException error) {
            vector.close();
            throw error;
        }
    }

    @Override
    public void close() {
        memory.close();
    }

    private void copyFloats(int start, int rows, float[] into, int offset, int stride) {
        for (int row = 0, at = offset; row < rows; row++, at += stride) {
            into[at] = data.getFloat(start + 4 * row);
        }
    }

    private void copyDoubles(int start, int rows, float[] into, int offset, int stride) {
        for (int row = 0, at = offset; row < rows; row++, at += stride) {
            into[at] = (float) data.getDouble(start + 8 * row);
        }
    }

    private void copyInts(int start, int rows, float[] into, int offset, int stride) {
        for (int row = 0, at = offset; row < rows; row++, at += stride) {
            into[at] = data.getInt(start + 4 * row);
        }
    }

    private void copyLongs(int start, int rows, float[] into, int offset, int stride) {
        for (int row = 0, at = offset; row < rows; row++, at += stride) {
            into[at] = data.getLong(start + 8 * row);
        }
    }

    /** Tests the validity of eight rows at a time. */
    private void replaceNulls(Slot slot, float[] into, int offset, int stride, float missing) {
        int rows = lengths[slot.node()], width = slot.width(), validity = starts[slot.buffer()];
        for (int first = 0; first < rows; first += 8) {
            int nulls = ~data.get(validity + (first >> 3)) & ((1 << Math.min(8, rows - first)) - 1);
            for (; nulls != 0; nulls &= nulls - 1) {
                int at = offset + (first + Integer.numberOfTrailingZeros(nulls)) * stride;
                if (width == 1) {
                    into[at] = missing;
                } else {
                    Arrays.fill(into, at, at + width, missing);
                }
            }
        }
    }

    private void load(Slot slot, FieldVector vector) {
        List<ArrowBuf> own = new ArrayList<>(slot.buffers());
        for (int at = slot.buffer(); at < slot.buffer() + slot.buffers(); at++) {
            own.add(memory.slice(starts[at], sizes[at]));
        }
        vector.loadFieldBuffers(new ArrowFieldNode(lengths[slot.node()], nullCounts[slot.node()]), own);
        if (slot.items() != null) {
            load(slot.items(), vector.getChildrenFromFields().get(0));
        }
    }

    private void validate(Slot slot, ByteBuffer body) {
        long length = lengths[slot.node()];
        int validity = slot.buffer(), values = validity + 1;
        boolean omitsValidity = sizes[validity] == 0 && nullCounts[slot.node()] == 0;
        require(omitsValidity || 8L * sizes[validity] >= length, "a validity buffer is too short");
        if (slot.bits() > 0) {
            require(8L * sizes[values] >= length * slot.bits(), "a value buffer is too short");
        } else if (slot.type() == MinorType.FIXED_SIZE_LIST) {
            require(lengths[slot.items().node()] == length * slot.width(), "a list has the wrong length");
        } else if (length > 0) {
            require(sizes[values] >= 4 * (length + 1), "an offset buffer is too short");
            int end = slot.items() == null
                    ? sizes[values + 1]
                    : lengths[slot.items().node()];
            for (int at = (int) length; at >= 0; at--) {
                end = within(body.getInt(starts[values] + 4 * at), end);
            }
        }
        if (slot.items() != null) {
            validate(slot.items(), body);
        }
    }

    private int bit(int start, int at) {
        return (data.get(start + (at >> 3)) >> (at & 7)) & 1;
    }

    private static int within(long value, int max) {
        require(value >= 0 && value <= max, "a length or offset is out of range");
        return (int) value;
    }
}
