package stoa.client;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;

/** What the callers of a {@link RowWriter} share with its sender: rows that are queued, in flight or failed. */
final class RowBuffer {
    private final String group;
    private final BufferOptions options;
    private final ReentrantLock lock = new ReentrantLock();

    private final Condition hasWork = lock.newCondition();
    private final Condition progressed = lock.newCondition();
    private final RowQueue queue = new RowQueue();
    /** No rows are accepted while this is not empty, which bounds its size. */
    private List<FailedRows> failed = new ArrayList<>();
    /** The flushes that are waiting, each with the failed rows that another caller has taken in the meantime. */
    private final List<List<FailedRows>> flushes = new ArrayList<>();
    /** Batches up to this number do not linger. */
    private long flushed;
    /** Batches up to this number are written or have failed. */
    private long finished;

    /** The thread that has a batch in flight, and calls the listeners for it. */
    private volatile Thread sender;

    private RowQueue.Taken inFlight;
    private volatile long bytes;
    private boolean isClosed;

    RowBuffer(String group, BufferOptions options) {
        this.group = group;
        this.options = options;
    }

    long bytes() {
        return bytes;
    }

    /** Refuses a thread that would wait for itself. */
    void checkMayWait() {
        EventLoop.checkMayWait();
        if (Thread.currentThread() == sender) {
            throw new IllegalStateException("a listener must not wait for its writer; use another thread");
        }
    }

    /** Adds all rows, even beyond the limit, or none if there is no room within the time. */
    boolean add(List<RowQueue.Row> rows, long waitNs) {
        lock.lock();
        try {
            for (long leftNs = waitNs; !hasRoom(); leftNs = awaitProgress(leftNs)) {
                if (leftNs <= 0) {
                    return false;
                }
            }
            boolean changesDueTime = false;
            for (RowQueue.Row row : rows) {
                changesDueTime |= queue.add(row, System.nanoTime());
            }
            countBytes();
            if (changesDueTime || bytes >= options.maxBytes) {
                hasWork.signal();
            }
            return true;
        } finally {
            lock.unlock();
        }
    }

    /** Returns false if the time is up before the rows so far are written or have failed. */
    boolean flush(long waitNs) {
        List<FailedRows> taken = new ArrayList<>();
        lock.lock();
        try {
            long last = flushed = queue.lastNumber();
            flushes.add(taken);
            hasWork.signal();
            for (long leftNs = waitNs; finished < last; leftNs = awaitProgress(leftNs)) {
                if (leftNs <= 0) {
                    return false;
                }
            }
            taken.addAll(failed);
            throwIfAny(taken);
            return true;
        } finally {
            flushes.removeIf(other -> other == taken);
            lock.unlock();
        }
    }

    void close() {
        locked(() -> {
            isClosed = true;
            flushed = queue.lastNumber();
            hasWork.signal();
            progressed.signalAll();
        });
    }

    List<FailedRows> takeFailed() {
        lock.lock();
        try {
            List<FailedRows> taken = List.copyOf(failed);
            flushes.forEach(flush -> flush.addAll(taken));
            failed = new ArrayList<>();
            return taken;
        } finally {
            lock.unlock();
        }
    }

    /** Waits for the next batch to send. Returns null once the buffer is closed and empty. */
    RowBatch next() {
        lock.lock();
        try {
            while (!(isClosed && queue.isEmpty())) {
                long dueInNs = queue.isEmpty()
                        ? Long.MAX_VALUE
                        : queue.dueInNs(options.linger.toNanos(), flushed, System.nanoTime());
                if (dueInNs <= 0 || bytes >= options.maxBytes) {
                    sender = Thread.currentThread();
                    inFlight = queue.take();
                    return inFlight.batch();
                }
                try {
                    hasWork.awaitNanos(dueInNs);
                } catch (InterruptedException _) {
                    // Only closing ends the sender, because flushes wait for it.
                }
            }
            return null;
        } finally {
            lock.unlock();
        }
    }

    /** Records rows of the batch in flight. */
    void fail(FailedRows rows) {
        locked(() -> {
            failed.add(rows);
            progressed.signalAll();
        });
    }

    /**
     * Fails the rest of the batch in flight and all rows behind it, and returns their number. It is one step, so that a
     * caller cannot retry the first rows behind the others.
     */
    int stop(Delivery.Stop stop) {
        lock.lock();
        try {
            failed.addAll(stop.failed());
            int rows = stop.failed().stream().mapToInt(FailedRows::size).sum();
            while (!queue.isEmpty()) {
                var unsent = new FailedRows(queue.take().batch(), stop.unsent());
                failed.add(unsent);
                rows += unsent.size();
            }
            inFlight = new RowQueue.Taken(queue.lastNumber(), inFlight.batch(), inFlight.bytes());
            return rows;
        } finally {
            lock.unlock();
        }
    }

    /** Ends the batch in flight. */
    void finish() {
        locked(() -> {
            finished = inFlight.number();
            inFlight = null;
            sender = null;
            countBytes();
            progressed.signalAll();
        });
    }

    private boolean hasRoom() {
        if (isClosed) {
            throw new IllegalStateException("the writer is closed");
        }
        throwIfAny(failed);
        return bytes < options.maxBytes;
    }

    private void throwIfAny(List<FailedRows> rows) {
        if (!rows.isEmpty()) {
            throw new BufferedWriteException(group, rows);
        }
    }

    private void countBytes() {
        bytes = queue.bytes() + (inFlight == null ? 0 : inFlight.bytes());
    }

    private long awaitProgress(long waitNs) {
        checkMayWait();
        try {
            return progressed.awaitNanos(waitNs);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new CancellationException("the calling thread was interrupted");
        }
    }

    private void locked(Runnable step) {
        lock.lock();
        try {
            step.run();
        } finally {
            lock.unlock();
        }
    }
}
