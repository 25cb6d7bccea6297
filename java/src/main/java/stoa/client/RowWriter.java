package stoa.client;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;

/**
 * Collects single rows and deletes for one feature group, and writes them in the background. Threads can share it.
 *
 * <p>A row is durable only once {@link #flush} or {@link #close} has returned. Each key ends up as if its rows had been
 * written one by one, and no event counts twice. After rows have failed, every call throws {@link
 * BufferedWriteException} until {@link #takeFailed} is called.
 *
 * <p>A call that throws has added no rows. One that is interrupted while it waits throws {@link CancellationException},
 * and the thread stays interrupted.
 */
public final class RowWriter implements AutoCloseable {
    /** Leaves room for the rest of the request. */
    private static final int ROW_BYTES_MAX = Write.BODY_BYTES_MAX - 1_024;

    private static final long FOREVER_NS = Long.MAX_VALUE;

    /** How long a sample of cluster time is used. Clocks drift by well under a millisecond in this time. */
    private static final Duration CLOCK_AGE_MAX = Duration.ofSeconds(10);
    /** The longest that a new sample may delay the rows. */
    private static final Duration CLOCK_DEADLINE = Duration.ofSeconds(2);

    private final String group;
    private final BufferOptions options;
    private final Delivery.Calls calls;
    private final Listeners listeners;
    private final RowBuffer buffer;
    private final Consumer<RowWriter> onClosed;
    private final Thread atExit = new Thread(this::flushAtExit, "stoa-client-exit");
    private volatile GroupDefinition definition;
    /** That of the last row, which the next one usually shares. */
    private volatile RowBatch.Header lastHeader;

    RowWriter(
            String group,
            BufferOptions options,
            Delivery.Calls calls,
            Listeners listeners,
            Consumer<RowWriter> onClosed) {
        this.group = group;
        this.options = options;
        this.calls = calls;
        this.listeners = listeners;
        this.onClosed = onClosed;
        buffer = new RowBuffer(group, options);
        definition = calls.describe(options.timeout);
    }

    /** Such as {@code shop/products@1}. */
    public String group() {
        return group;
    }

    /**
     * Copies a row as for {@link Write#rows}, after waiting for room in the buffer. Rows may have different features.
     * Their values are validated later, by a node.
     *
     * @throws IllegalArgumentException if a column is unknown or missing, or a value has an unsupported class
     * @throws StoaException if the columns do not match, and the current definition cannot be fetched
     * @throws IllegalStateException if the writer is closed
     */
    public void write(Map<String, ?> row) {
        buffer.add(List.of(encode(row)), FOREVER_NS);
    }

    /** As {@link #write}, but returns false if the buffer is full. */
    public boolean tryWrite(Map<String, ?> row) {
        return buffer.add(List.of(encode(row)), 0);
    }

    /**
     * Adds deletes as of now, by cluster time or the local clock, whichever is later. Each map holds the key columns of
     * one row. A delete fails later with the code {@code Conflict} if its row stays because it is dated in the future.
     */
    public void delete(List<? extends Map<String, ?>> keys) {
        // The time of sending would also delete the rows that are added in the meantime. Without event times, a node
        // dates both in the order of their requests.
        var header = definition.hasEventTime()
                ? new RowBatch.Header(group, null, Instant.now(), System.nanoTime(), true)
                : new RowBatch.Header(group, null, null);
        delete(keys, header);
    }

    /** Adds deletes as of an event time. Newer values are kept. */
    public void delete(List<? extends Map<String, ?>> keys, Instant at) {
        delete(keys, new RowBatch.Header(group, null, Objects.requireNonNull(at, "at")));
    }

    /**
     * Waits until the rows so far are durable. It does not wait for later ones.
     *
     * @throws BufferedWriteException if rows have failed, also if another caller takes them in the meantime
     */
    public void flush() {
        buffer.flush(FOREVER_NS);
    }

    /** As {@link #flush()}. After the timeout, the writer keeps sending the rows. */
    public void flush(Duration timeout) throws TimeoutException {
        if (!buffer.flush(TimeUnit.NANOSECONDS.convert(timeout))) {
            throw new TimeoutException("the rows of " + group + " are not durable yet");
        }
    }

    /** Removes the rows that have failed, in the order in which they were due. The writer then accepts rows again. */
    public List<FailedRows> takeFailed() {
        return buffer.takeFailed();
    }

    /**
     * Adds failed rows and deletes of this feature group again, with their original event times. For aggregates without
     * an event ID, leave out those that {@link FailedRows#mayBeWritten}, which could count twice. They go behind
     * the rows that other threads have added since {@link #takeFailed}.
     */
    public void retry(List<FailedRows> failed) {
        List<RowQueue.Row> rows = new ArrayList<>();
        for (FailedRows part : failed) {
            RowBatch.Header header = part.batch.header();
            if (!header.group().equals(group)) {
                throw new IllegalArgumentException("the rows are for " + header.group() + ", not for " + group);
            }
            for (byte[] json : part.batch.rows()) {
                rows.add(new RowQueue.Row(header, definition.keyHash(Json.parseRow(json)), json));
            }
        }
        buffer.add(rows, FOREVER_NS);
    }

    /** The approximate memory of the rows that are neither written nor failed. */
    public long bufferedBytes() {
        return buffer.bytes();
    }

    /** Refuses further rows, and flushes. */
    @Override
    public void close() {
        buffer.close();
        try {
            flush();
        } catch (BufferedWriteException reported) {
            release();
            throw reported;
        }
        // After an interrupt, the client or the JVM's exit still has to wait for the rows.
        release();
    }

    void checkMayWait() {
        buffer.checkMayWait();
    }

    void start() {
        try {
            Runtime.getRuntime().addShutdownHook(atExit);
        } catch (IllegalStateException exiting) {
            // The application's own shutdown hook has opened the writer, and has to close it.
        }
        listeners.emit(listener -> listener.onWriterOpened(this));
        Thread sender = new Thread(this::send, "stoa-client-writer");
        sender.setDaemon(true);
        sender.start();
    }

    private void release() {
        onClosed.accept(this);
        try {
            Runtime.getRuntime().removeShutdownHook(atExit);
        } catch (IllegalStateException exiting) {
            // The hook has started, and finds no rows to wait for.
        }
    }

    /** It does not close the writer, which other shutdown hooks may still use. */
    private void flushAtExit() {
        try {
            flush(options.timeout);
        } catch (TimeoutException | RuntimeException error) {
            // java.util.logging drops its handlers in a shutdown hook of its own.
            System.err.println("stoa.client: an unclosed writer may have lost rows: " + error);
        }
    }

    private void delete(List<? extends Map<String, ?>> keys, RowBatch.Header header) {
        buffer.add(
                keys.stream()
                        .map(key -> encode(header, Write.convert(key, Json::key)))
                        .toList(),
                FOREVER_NS);
    }

    private RowQueue.Row encode(Map<String, ?> row) {
        Map<String, Object> values = Write.convert(row, Json::value);
        RowBatch.Header header = lastHeader;
        if (header == null || !header.columns().equals(values.keySet())) {
            lastHeader = header = new RowBatch.Header(group, Set.copyOf(values.keySet()), null);
        }
        return encode(header, values);
    }

    private RowQueue.Row encode(RowBatch.Header header, Map<String, Object> values) {
        if (definition.mismatch(header, values.keySet()).isPresent()) {
            // The row may be right for a newer definition.
            definition = calls.describe(options.timeout);
            definition.mismatch(header, values.keySet()).ifPresent(why -> {
                throw new IllegalArgumentException(group + ": " + why);
            });
        }
        values.replaceAll((name, value) -> definition.textColumns().contains(name) ? Json.withText(value) : value);
        byte[] json = Json.encode(values);
        if (json.length > ROW_BYTES_MAX) {
            throw new IllegalArgumentException("the row takes more than 8 MiB as JSON");
        }
        return new RowQueue.Row(header, definition.keyHash(values), json);
    }

    private void send() {
        var progress = new Delivery.Progress() {
            @Override
            public void written(int rows) {
                listeners.emit(listener -> listener.onRowsWritten(RowWriter.this, rows));
            }

            @Override
            public void rejected(FailedRows rows) {
                buffer.fail(rows);
                listeners.emit(listener -> listener.onRowsFailed(RowWriter.this, rows.size()));
            }
        };
        for (RowBatch batch = buffer.next(); batch != null; batch = buffer.next()) {
            Delivery.Stop stop = deliver(batch, progress);
            if (stop != null) {
                int failed = buffer.stop(stop);
                listeners.emit(listener -> listener.onRowsFailed(this, failed));
            }
            buffer.finish();
        }
        listeners.emit(listener -> listener.onWriterClosed(this));
    }

    /** Moves deletes from a slow local clock forward to the cluster time of their call. */
    private RowBatch dated(RowBatch batch) {
        RowBatch.Header header = batch.header();
        if (header.calledNs() == null) {
            return batch;
        }
        if (System.nanoTime() - definition.receivedNs() > CLOCK_AGE_MAX.toNanos()) {
            try {
                definition = calls.describe(CLOCK_DEADLINE);
            } catch (RuntimeException unavailable) {
                // The previous sample has only drifted. If the cause lasts, the delete fails with it.
            }
        }
        Instant at = Collections.max(List.of(header.at(), definition.clusterTimeAt(header.calledNs())));
        return new RowBatch(new RowBatch.Header(group, null, at, null, true), batch.rows());
    }

    private Delivery.Stop deliver(RowBatch batch, Delivery.Progress progress) {
        try {
            return new Delivery(calls, options.timeout, progress).send(dated(batch));
        } catch (Error error) {
            // Such as a full heap. If the thread ended, flushes would wait forever.
            return new Delivery.Stop(
                    List.of(new FailedRows(batch, new OutcomeUnknownException(error, null))),
                    new IllegalStateException("not sent, because earlier rows have failed", error));
        }
    }
}
