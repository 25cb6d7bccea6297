package stoa.client;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.memory.OutOfMemoryException;
import org.apache.arrow.vector.FieldVector;
import stoa.client.Layout.Slot;

/** A view's features by columns, with rows in the order of the keys. Holds memory outside the heap until closed. */
public final class Answer implements AutoCloseable {
    /**
     * The read that an answer is for.
     *
     * @param request its JSON
     * @param timeUs when a node began it, or 0 if the view had no {@code logging}
     * @param isPartial whether it allows partial results
     */
    record Origin(String view, byte[] request, long timeUs, boolean isPartial) {
        boolean isLogged() {
            return timeUs != 0;
        }
    }

    final Origin origin;
    final Layout layout;
    final Batch batch;
    private final int rows;
    private final List<Column> columns;
    private final List<FieldVector> vectors = new ArrayList<>();
    private final boolean complete;
    private volatile boolean closed;

    private Answer(Origin origin, Layout layout, Batch batch, int rows) {
        this.origin = origin;
        this.layout = layout;
        this.batch = batch;
        this.rows = rows;
        Column[] all = new Column[layout.groupOfFeature.size()];
        Arrays.setAll(all, at -> new Column(this, batch, layout.slots.get(at), layout.groupOfFeature.get(at)));
        columns = List.of(all);
        complete = layout.groups.stream().allMatch(group -> group.isComplete(batch, rows));
    }

    public int rows() {
        return rows;
    }

    /** Whether no value is {@link Status#UNAVAILABLE}. */
    public boolean isComplete() {
        return complete;
    }

    /** In view order. */
    public List<Column> columns() {
        return columns;
    }

    /** Throws IllegalArgumentException if the view has no such feature. */
    public Column column(String name) {
        Integer at = layout.features.get(name);
        if (at == null) {
            throw new IllegalArgumentException(
                    "the view has no feature " + name + "; available: " + layout.features.keySet());
        }
        return columns.get(at);
    }

    /** The number of floats per row that {@link #fill} writes. */
    public int width() {
        return layout.width();
    }

    /**
     * Copies all features to the start of {@code into}, as a row-major matrix of {@link #rows} by {@link #width}. See
     * {@link Column#fill} for the types and errors.
     */
    public void fill(float[] into, float missing) {
        int width = width(), offset = 0;
        Objects.checkFromIndexSize(0, (long) rows * width, into.length);
        for (Column column : columns) {
            column.fill(into, offset, width, missing);
            offset += column.width();
        }
    }

    @Override
    public synchronized void close() {
        if (!closed) {
            closed = true;
            vectors.forEach(FieldVector::close);
            batch.close();
        }
    }

    void checkOpen() {
        if (closed) {
            throw new IllegalStateException("the answer is closed");
        }
    }

    void checkMayFill() {
        if (!complete && !origin.isPartial()) {
            throw new StoaException.Unavailable(
                    "some values of " + origin.view() + " are unavailable; Read.partial() allows partial results");
        }
    }

    /** A new vector that is closed with this answer. */
    synchronized FieldVector load(Slot slot) {
        checkOpen();
        FieldVector vector = batch.vector(slot);
        vectors.add(vector);
        return vector;
    }

    static Answer decode(ByteBuffer body, int rows, BufferAllocator allocator, AtomicReference<Layout> cached)
            throws IOException {
        return decode(new Origin("", new byte[0], 0, false), body, rows, allocator, cached);
    }

    /** {@code cached} holds the layout of the view's last response. */
    static Answer decode(
            Origin origin, ByteBuffer body, int rows, BufferAllocator allocator, AtomicReference<Layout> cached)
            throws IOException {
        try {
            ByteBuffer schema = Batch.nextMessage(body.order(ByteOrder.LITTLE_ENDIAN));
            Layout layout = cached.get();
            if (layout == null || !layout.matches(schema)) {
                layout = new Layout(schema);
                cached.set(layout);
            }
            return new Answer(origin, layout, new Batch(layout, body, rows, allocator), rows);
        } catch (OutOfMemoryException full) {
            // The caller's limit, and no fault of the node.
            throw full;
        } catch (RuntimeException | StackOverflowError malformed) {
            // Arrow follows a cycle of child fields until the stack overflows.
            throw new IOException("the response is not a feature view result: " + malformed.getMessage(), malformed);
        }
    }
}
