package stoa.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;

/** The records that a logger has not finished, and the counts of all rows. Its lock is never held for long. */
final class LogBuffer {
    /** What has become of rows for good. */
    record Totals(long written, long dropped, long skipped) {}

    /** How long a record waits for others, unless there are {@link #SEND_BYTES} of them. */
    static final long LINGER_NS = 500_000_000;

    private static final int SEND_BYTES = 256 << 10;
    /** Reads share an I/O thread with the request, so it is small. It also has fewer than a node's 4,096 entries. */
    private static final int REQUEST_BYTES_MAX = 1 << 20;

    private final long maxBytes;
    private final Deque<LogRecord> waiting = new ArrayDeque<>();
    /** With those that are being sent. */
    private long bytes, bufferedRows;

    private long written, dropped, skipped;
    private String error;
    /** Numbers of records. Those up to {@code due} do not linger. */
    private long added, finished, due;

    private boolean closed;

    LogBuffer(long maxBytes) {
        this.maxBytes = maxBytes;
    }

    /** Returns whether there is room for another record. Otherwise it counts the rows as dropped. */
    synchronized boolean admit(int rows) {
        if (closed || bytes >= maxBytes) {
            drop(rows, closed ? "the logger is closed" : "the buffer of " + maxBytes + " bytes is full");
            return false;
        }
        return true;
    }

    synchronized boolean add(LogRecord record) {
        if (!admit(record.rows())) {
            return false;
        }
        boolean wasLingering = !isLarge();
        waiting.add(record);
        added++;
        bytes += record.bytes();
        bufferedRows += record.rows();
        if (wasLingering && isLarge()) {
            notifyAll();
        }
        return true;
    }

    synchronized void skip(int rows) {
        skipped += rows;
    }

    synchronized void drop(int rows, String why) {
        dropped += rows;
        error = why;
    }

    /** Waits up to {@link #LINGER_NS} for the records of one request. Returns null once it is closed and empty. */
    synchronized List<LogRecord> next() throws InterruptedException {
        long endNs = (waiting.isEmpty() ? System.nanoTime() : waiting.element().addedNs()) + LINGER_NS;
        while (!closed && due <= finished && !isLarge() && endNs - System.nanoTime() > 0) {
            TimeUnit.NANOSECONDS.timedWait(this, endNs - System.nanoTime());
        }
        List<LogRecord> batch = new ArrayList<>();
        for (long size = 0; !waiting.isEmpty(); batch.add(waiting.remove())) {
            size += waiting.element().bytes();
            if (!batch.isEmpty()
                    && (size > REQUEST_BYTES_MAX
                            || !waiting.element()
                                    .layout()
                                    .equalsSchema(batch.get(0).layout()))) {
                break;
            }
        }
        return closed && batch.isEmpty() ? null : batch;
    }

    /** The rows of the batch that were neither logged nor skipped count as dropped. */
    synchronized void finish(List<LogRecord> batch, LogSender.Result result) {
        int rows = 0;
        for (LogRecord record : batch) {
            rows += record.rows();
            bytes -= record.bytes();
        }
        bufferedRows -= rows;
        written += result.logged();
        skipped += result.skipped();
        if (rows > result.logged() + result.skipped()) {
            drop(rows - result.logged() - result.skipped(), result.error());
        }
        finished += batch.size();
        notifyAll();
    }

    /** Waits until the records so far are finished. */
    synchronized void flush() throws InterruptedException {
        long last = due = added;
        notifyAll();
        while (finished < last) {
            wait();
        }
    }

    synchronized void close() {
        closed = true;
        notifyAll();
    }

    synchronized LogCounts counts() {
        return new LogCounts(written + bufferedRows, dropped, skipped, Optional.ofNullable(error));
    }

    synchronized Totals totals() {
        return new Totals(written, dropped, skipped);
    }

    private boolean isLarge() {
        return bytes > Math.min(SEND_BYTES, maxBytes / 4);
    }
}
