package stoa.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.memory.OutOfMemoryException;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.VectorSchemaRoot;
import org.apache.arrow.vector.ipc.ArrowStreamReader;

/** A view's features by columns, with rows in the order of the keys. Holds memory outside the heap until closed. */
public final class Answer implements AutoCloseable {
    private final VectorSchemaRoot batch;
    private final Map<String, Column> columns = new LinkedHashMap<>();
    private final AtomicBoolean closed = new AtomicBoolean();
    private final boolean complete;

    private Answer(VectorSchemaRoot batch, Map<String, String> metadata) {
        this.batch = batch;
        List<Group> groups = new ArrayList<>();
        for (String name : metadata.get("stoa.groups").split(",")) {
            groups.add(Group.of(name, groups.size(), batch));
        }
        for (String group : metadata.get("stoa.group_of").split(",")) {
            FieldVector vector = batch.getVector(columns.size());
            columns.put(vector.getName(), new Column(this, vector, groups.get(Integer.parseInt(group))));
        }
        complete = groups.stream().allMatch(Group::isComplete);
    }

    public int rows() {
        return batch.getRowCount();
    }

    /** Whether no value is {@link Status#UNAVAILABLE}. */
    public boolean isComplete() {
        return complete;
    }

    /** In view order. */
    public List<Column> columns() {
        return List.copyOf(columns.values());
    }

    /** Throws IllegalArgumentException if the view has no such feature. */
    public Column column(String name) {
        Column column = columns.get(name);
        if (column == null) {
            throw new IllegalArgumentException("the view has no feature " + name + "; available: " + columns.keySet());
        }
        return column;
    }

    @Override
    public void close() {
        if (!closed.getAndSet(true)) {
            batch.close();
        }
    }

    void checkOpen() {
        if (closed.get()) {
            throw new IllegalStateException("the answer is closed");
        }
    }

    static Answer decode(byte[] body, int rows, BufferAllocator allocator) throws IOException {
        // Arrow would take the first letters of a web page for a length, and allocate that much.
        if (body.length < 4 || ByteBuffer.wrap(body).getInt() != -1) {
            throw new IOException("the response is not in Arrow format");
        }
        var reader = new ArrowStreamReader(new ByteArrayInputStream(body), allocator);
        Answer answer = null;
        try {
            VectorSchemaRoot batch = reader.getVectorSchemaRoot();
            if (!reader.loadNextBatch() || batch.getRowCount() != rows) {
                throw new IOException("the response does not have the " + rows + " requested rows");
            }
            answer = new Answer(batch, batch.getSchema().getCustomMetadata());
            return answer;
        } catch (OutOfMemoryException full) {
            // The caller's limit, and no fault of the node.
            throw full;
        } catch (RuntimeException malformed) {
            throw new IOException("the response is not a feature view result", malformed);
        } finally {
            // The batch is all that the reader holds, and an answer takes it over.
            if (answer == null) {
                reader.close();
            }
        }
    }
}
