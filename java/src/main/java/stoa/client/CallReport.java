package stoa.client;

import java.time.Duration;
import java.util.concurrent.CancellationException;

/** How one call went, over all its attempts. */
public final class CallReport {
    public enum Operation {
        READ,
        WRITE,
        DELETE
    }

    public enum Outcome {
        OK,
        /** An answer that is not {@link Answer#isComplete}. */
        PARTIAL,
        /** {@link StoaException.Rejected} */
        REJECTED,
        /** {@link StoaException.Unavailable} */
        UNAVAILABLE,
        /** {@link StoaException.DeadlineExceeded} */
        DEADLINE_EXCEEDED,
        /** {@link OutcomeUnknownException} */
        UNKNOWN,
        /** By its future, an interrupt or {@link StoaClient#close}. */
        CANCELLED,
        /** Any other exception, such as one of the token supplier. */
        ERROR;

        static Outcome of(Object value, Throwable error) {
            return switch (error) {
                case null -> value instanceof Answer answer && !answer.isComplete() ? PARTIAL : OK;
                case StoaException.Rejected _ -> REJECTED;
                case StoaException.Unavailable _ -> UNAVAILABLE;
                case StoaException.DeadlineExceeded _ -> DEADLINE_EXCEEDED;
                case OutcomeUnknownException _ -> UNKNOWN;
                case CancellationException _ -> CANCELLED;
                default -> ERROR;
            };
        }
    }

    private final Operation operation;
    private final String name;
    private final Outcome outcome;
    private final Duration latency;
    private final int attempts;
    private final int hedges;

    CallReport(Operation operation, String name, Outcome outcome, Duration latency, int attempts, int hedges) {
        this.operation = operation;
        this.name = name;
        this.outcome = outcome;
        this.latency = latency;
        this.attempts = attempts;
        this.hedges = hedges;
    }

    public Operation operation() {
        return operation;
    }

    /** The view or feature group, such as {@code shop/rank@1}. */
    public String name() {
        return name;
    }

    public Outcome outcome() {
        return outcome;
    }

    /** From the start of the deadline to the result. */
    public Duration latency() {
        return latency;
    }

    /** The first attempt, the hedges and the failovers. 0 if the call ended before it tried a node. */
    public int attempts() {
        return attempts;
    }

    /** The attempts of a read that began because the earlier ones were slow, and that the hedge budget paid for. */
    public int hedges() {
        return hedges;
    }

    /** The attempts that began because a node had failed, or because a write got no connection in time. */
    public int failovers() {
        return Math.max(0, attempts - hedges - 1);
    }

    @Override
    public String toString() {
        return "%s %s: %s after %s, %d attempts, %d hedges"
                .formatted(operation, name, outcome, latency, attempts, hedges);
    }
}
