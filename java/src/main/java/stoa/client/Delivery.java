package stoa.client;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;

/** Sends one batch of a {@link RowWriter} until each of its rows is written or has failed. Blocks. */
final class Delivery {
    /** The client's calls for one feature group. */
    interface Calls {
        GroupDefinition describe(Duration deadline);

        FutureRows write(Write write, Duration deadline);
    }

    interface Progress {
        void written(int rows);

        /** A node has rejected these rows, and later ones are still sent. */
        void rejected(FailedRows rows);
    }

    /**
     * The end of a delivery whose later rows must not be sent, because they would pass these.
     *
     * @param failed the rest of the batch, in order
     * @param unsent the error for the rows behind the batch
     */
    record Stop(List<FailedRows> failed, RuntimeException unsent) {}

    private static final Set<String> ROW_ERRORS =
            Set.of("BadKey", "BadValue", "BadRequest", "EventInFuture", "TooLarge");
    /** In the error for an event that is older than the event IDs that its key remembers. */
    private static final String UNCHECKED_EVENT = "may be a duplicate";
    /** The pause before a request is repeated, unless the node asks for a longer one. */
    private static final long PAUSE_NS = 100_000_000;

    private final Calls calls;
    private final Progress progress;
    private final long timeoutNs;
    /** In the order of their rows. */
    private final Deque<RowBatch> parts = new ArrayDeque<>();

    private long endNs;
    /** Whether a request was split although other partitions had written their rows. */
    private boolean isPartlyWritten;

    Delivery(Calls calls, Duration timeout, Progress progress) {
        this.calls = calls;
        this.progress = progress;
        timeoutNs = timeout.toNanos();
    }

    /** Returns null if all rows were written or rejected one by one. */
    Stop send(RowBatch batch) {
        restartTimeout();
        parts.add(batch);
        while (!parts.isEmpty()) {
            RowBatch part = parts.pop();
            try {
                FutureRows future = calls.write(part.toWrite(), Duration.ofNanos(leftNs()));
                int kept = part.header().isAsOfNow() ? future.rows().size() : 0;
                if (kept > 0) {
                    progress.rejected(future.in(part));
                }
                progress.written(part.rows().size() - kept);
                restartTimeout();
            } catch (RuntimeException error) {
                if (!recover(part, error)) {
                    RuntimeException unsent = asUnsent(error);
                    List<FailedRows> failed = new ArrayList<>(List.of(failed(part, error)));
                    parts.forEach(later -> failed.add(failed(later, unsent)));
                    return new Stop(failed, unsent);
                }
            }
        }
        return null;
    }

    /** Returns false if the delivery must stop. */
    private boolean recover(RowBatch part, RuntimeException error) {
        Problem problem = problemOf(error);
        String code = problem == null ? "" : problem.code();
        // Only events with IDs get this error, and those count once however often they are sent.
        if (code.equals("Conflict") && problem.detail().contains(UNCHECKED_EVENT)) {
            isPartlyWritten |= error instanceof OutcomeUnknownException;
            isolate(part, error);
            return true;
        }
        // A request with an unknown outcome can still arrive, and replace later rows that have the same event time.
        if (!(error instanceof StoaException)) {
            return false;
        }
        if (ROW_ERRORS.contains(code)) {
            isolate(part, error);
            return true;
        }
        if (problem != null && (problem.isFinal() || (code.equals("MemoryFull") && problem.status() == 429))) {
            return false;
        }
        long pauseNs =
                Math.max(PAUSE_NS, problem == null ? 0 : problem.retryAfter().toNanos());
        if (code.equals("QuotaExceeded")) {
            pauseNs = Math.min(pauseNs, timeoutNs);
            endNs = System.nanoTime() + pauseNs + timeoutNs;
        }
        if (pauseNs >= leftNs()) {
            return false;
        }
        LockSupport.parkNanos(pauseNs);
        parts.push(part);
        return true;
    }

    /** Halving finds the rows that are rejected, and writes the others in order. */
    private void isolate(RowBatch part, RuntimeException error) {
        int rows = part.rows().size();
        if (rows == 1) {
            progress.rejected(failed(part, error));
        } else {
            parts.push(part.slice(rows / 2, rows));
            parts.push(part.slice(0, rows / 2));
        }
        restartTimeout();
    }

    private FailedRows failed(RowBatch part, RuntimeException error) {
        boolean isNowUnknown = isPartlyWritten && !(error instanceof OutcomeUnknownException);
        return new FailedRows(part, isNowUnknown ? new OutcomeUnknownException(error, problemOf(error)) : error);
    }

    private void restartTimeout() {
        endNs = System.nanoTime() + timeoutNs;
    }

    private long leftNs() {
        return endNs - System.nanoTime();
    }

    /** The rows behind a request with an unknown outcome are certainly not written. */
    private static RuntimeException asUnsent(RuntimeException error) {
        if (error instanceof OutcomeUnknownException) {
            var cause = new IOException("not sent, because earlier rows have an unknown outcome", error);
            return new StoaException.Unavailable(problemOf(error), List.of(cause));
        }
        return error;
    }

    private static Problem problemOf(RuntimeException error) {
        if (error instanceof OutcomeUnknownException unknown) {
            return unknown.problem().orElse(null);
        }
        return error instanceof StoaException known ? known.problem().orElse(null) : null;
    }
}
