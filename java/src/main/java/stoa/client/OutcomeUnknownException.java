package stoa.client;

import java.util.Optional;

/**
 * A write was sent, and none, some or all of its rows were or will be applied.
 *
 * <p>It is not a {@link StoaException}, so code that retries those cannot count an event twice.
 */
public final class OutcomeUnknownException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Problem problem;

    OutcomeUnknownException(Throwable cause, Problem problem) {
        super("the write may have been applied, in whole or in part: " + cause.getMessage(), cause);
        this.problem = problem;
    }

    /** The error response, if there was one. */
    public Optional<Problem> problem() {
        return Optional.ofNullable(problem);
    }
}
