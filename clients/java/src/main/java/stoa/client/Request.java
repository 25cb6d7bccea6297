package stoa.client;

import java.net.URI;
import java.net.http.HttpRequest;
import java.util.Objects;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** A read as HTTP, encoded once for all its attempts. */
final class Request {
    private static final Pattern SECRET = Pattern.compile("[!-~]+");
    /** A fifth of the time, up to this, is kept for a partial answer to come back. */
    private static final long WAY_BACK_NS_MAX = 100_000_000;

    final int rows;
    private final String path;
    private final HttpRequest.Builder common;

    Request(Read read, Supplier<String> token) {
        rows = read.rows();
        path = read.path();
        common = HttpRequest.newBuilder()
                .header("Accept", "application/vnd.apache.arrow.stream")
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofByteArray(read.json()));
        if (token != null) {
            String secret = Objects.requireNonNull(token.get(), "the token supplier returned null")
                    .strip();
            // The JDK's own complaint would quote the secret.
            if (!SECRET.matcher(secret).matches()) {
                throw new IllegalArgumentException("an API key or token must be printable ASCII without whitespace");
            }
            common.header("Authorization", "Bearer " + secret);
        }
    }

    HttpRequest to(URI node, long leftNs) {
        long ms = Math.max(1, (leftNs - Math.min(leftNs / 5, WAY_BACK_NS_MAX)) / 1_000_000);
        return common.copy()
                .uri(node.resolve(path))
                .header("Stoa-Deadline-Ms", Long.toString(ms))
                .build();
    }
}
