package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.Serializable;
import java.time.Duration;

/**
 * An error as a node told it (RFC 9457).
 *
 * @param status of HTTP
 * @param code such as {@code NotFound}; empty if something else answered, such as a proxy
 * @param number of that code, or 0
 * @param detail what was wrong, and what would be right
 * @param retryAfter zero if the node cannot say
 */
public record Problem(int status, String code, int number, String detail, Duration retryAfter) implements Serializable {
    @Override
    public String toString() {
        return (status + " " + code).strip() + ": " + detail;
    }

    static Problem parse(int status, JsonNode told) {
        return new Problem(
                status,
                told.path("code").asText(),
                told.path("number").asInt(),
                told.path("detail").asText("unrecognized error response"),
                Duration.ofMillis(told.path("retry_after_ms").asInt()));
    }

    /** Whether this response to a write rules out that any row was applied. */
    boolean wroteNothing(JsonNode body, boolean isOneRow) {
        JsonNode verdict = body.path("may_have_written");
        // Older nodes give no verdict, and report only the first partition that fails. None fails with 400 or 401.
        return verdict.isBoolean() ? !verdict.asBoolean() : isFinal() && (isOneRow || status == 400 || status == 401);
    }

    /** Whether every node would say the same. A 404 of whatever else has taken a node's port is not. */
    boolean isFinal() {
        return number != 0 && status / 100 == 4 && status != 408 && status != 429;
    }
}
