package stoa.client;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;

/**
 * An HTTP request, encoded once for all its attempts, and the decoder of its successful response.
 *
 * @param isBackground whether its outcome must not change which nodes other requests avoid
 */
record Request<T>(Kind kind, String path, byte[] body, Decoder<T> decoder, boolean isBackground) {
    enum Kind {
        GET,
        READ,
        WRITE_ONE_ROW,
        WRITE_ROWS,
        LOG
    }

    interface Decoder<T> {
        T decode(Response response) throws IOException;
    }

    /** A fifth of the time, up to this, is kept for a partial answer to come back. */
    private static final long WAY_BACK_NS_MAX = 100_000_000;

    Request(Kind kind, String path, byte[] body, Decoder<T> decoder) {
        this(kind, path, body, decoder, false);
    }

    static <T> Request<T> get(String path, Decoder<T> decoder) {
        return new Request<>(Kind.GET, path, new byte[0], decoder);
    }

    Request<T> inBackground() {
        return new Request<>(kind, path, body, decoder, true);
    }

    boolean isWrite() {
        return kind == Kind.WRITE_ONE_ROW || kind == Kind.WRITE_ROWS || kind == Kind.LOG;
    }

    ByteBuffer[] encode(Route route, String authorization, long leftNs) {
        long ms = Math.max(1, (leftNs - Math.min(leftNs / 5, WAY_BACK_NS_MAX)) / 1_000_000);
        String type = kind == Kind.LOG ? "application/octet-stream" : "application/json";
        String head = (kind == Kind.GET ? "GET " : "POST ") + route.prefix() + path + " HTTP/1.1\r\n"
                + "Host: " + route.authority() + "\r\n"
                + "User-Agent: stoa-java\r\n"
                + (kind == Kind.READ ? "Accept: application/vnd.apache.arrow.stream\r\n" : "")
                + (kind == Kind.GET ? "" : "Content-Type: " + type + "\r\nContent-Length: " + body.length + "\r\n")
                + authorization
                + "Stoa-Deadline-Ms: " + ms + "\r\n\r\n";
        return new ByteBuffer[] {ByteBuffer.wrap(head.getBytes(StandardCharsets.US_ASCII)), ByteBuffer.wrap(body)};
    }
}
