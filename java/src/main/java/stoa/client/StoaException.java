package stoa.client;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Optional;
import java.util.Set;

/**
 * Why a read has no answer or a write changed nothing, by what the caller can do. {@link #getSuppressed} has the
 * attempts that failed.
 */
public abstract sealed class StoaException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Problem problem;

    private StoaException(String message, Problem problem, List<IOException> failures) {
        super(failures.isEmpty() ? message : message + "; " + failures.getLast().getMessage());
        this.problem = problem;
        failures.forEach(this::addSuppressed);
    }

    /** The last error that a node told, if any did. */
    public Optional<Problem> problem() {
        return Optional.ofNullable(problem);
    }

    /** The names, keys or rights are wrong, and sending them again does not help. */
    public static final class Rejected extends StoaException {
        private static final long serialVersionUID = 1;

        Rejected(Problem problem) {
            super(problem.toString(), problem, List.of());
        }
    }

    /** All nodes failed or are busy. A later read may do. */
    public static final class Unavailable extends StoaException {
        private static final long serialVersionUID = 1;

        Unavailable(Problem problem, List<IOException> failures) {
            super("no node could serve the request", problem, failures);
        }

        Unavailable(String message) {
            super(message, null, List.of());
        }
    }

    /** The caller's time is used up. */
    public static final class DeadlineExceeded extends StoaException {
        private static final long serialVersionUID = 1;

        DeadlineExceeded(Set<URI> silent, Problem problem, List<IOException> failures) {
            super("timed out waiting for a response" + (silent.isEmpty() ? "" : " from " + silent), problem, failures);
        }
    }
}
