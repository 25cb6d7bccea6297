package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.locks.LockSupport;

/** Sends the records of a {@link FeatureLogger}. Blocks. */
final class LogSender {
    /** The client's calls. */
    interface Calls {
        <T> T call(Request<T> request, Duration deadline);
    }

    /** Numbers of rows, and why the others were dropped. */
    record Result(int logged, int skipped, String error) {
        static Result failed(String error) {
            return new Result(0, 0, error);
        }
    }

    /** A node holds the rows in memory for this long while they are refused. It outlasts an election. */
    private static final long ATTEMPT_NS_MAX = 10_000_000_000L;
    /** The pause before a request is repeated, unless the node asks for a longer one. */
    private static final long PAUSE_NS = 100_000_000;

    private final String path;
    private final Calls calls;
    private final long timeoutNs;
    /** Why the last request failed, or null. */
    private String lastError;

    LogSender(String view, Calls calls, Duration timeout) {
        this.path = "v1/views/" + view + "/log";
        this.calls = calls;
        timeoutNs = timeout.toNanos();
    }

    /**
     * Repeats the request while it certainly had no effect, so that no row is logged twice. The timeout starts when the
     * last record was added, so a flush does not take longer for a longer backlog.
     */
    Result send(List<LogRecord> records) {
        long endNs = records.getLast().addedNs() + LogBuffer.LINGER_NS + timeoutNs;
        if (endNs - System.nanoTime() <= 0) {
            return Result.failed(lastError == null ? "the cluster takes rows too slowly" : lastError);
        }
        byte[] body = LogRecord.encode(records);
        if (body.length > Write.BODY_BYTES_MAX) {
            return Result.failed(FeatureLogger.TOO_LARGE);
        }
        var request = new Request<>(Request.Kind.LOG, path, body, LogSender::decode).inBackground();
        while (true) {
            try {
                // A very short deadline would only leave the outcome unknown.
                Result result = calls.call(request, Duration.ofNanos(Math.min(timeoutNs, ATTEMPT_NS_MAX)));
                lastError = null;
                return result;
            } catch (StoaException error) {
                lastError = error.getMessage();
                Duration asked = error.problem().map(Problem::retryAfter).orElse(Duration.ZERO);
                long pauseNs = Math.max(PAUSE_NS, asked.toNanos());
                if (error instanceof StoaException.Rejected || pauseNs >= endNs - System.nanoTime()) {
                    return Result.failed(lastError);
                }
                LockSupport.parkNanos(pauseNs);
            } catch (OutcomeUnknownException unknown) {
                lastError = unknown.getMessage();
                return Result.failed(lastError);
            }
        }
    }

    private static Result decode(Response response) throws IOException {
        JsonNode body = Json.parseOrMissing(response.copyBody());
        if (!body.path("logged").isInt()) {
            throw new IOException("the response is not that of a log request");
        }
        return new Result(
                body.path("logged").asInt(),
                body.path("skipped").asInt(),
                body.path("error").asText());
    }
}
