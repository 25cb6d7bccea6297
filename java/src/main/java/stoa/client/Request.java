package stoa.client;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;

/** An HTTP request, encoded once for all its attempts, and the decoder of its successful response. */
record Request<T>(Kind kind, String path, byte[] body, Decoder<T> decoder) {
    enum Kind {
        GET,
        READ,
        WRITE_ONE_ROW,
        WRITE_ROWS
    }

    interface Decoder<T> {
        T decode(Response response) throws IOException;
    }

    /** A fifth of the time, up to this, is kept for a partial answer to come back. */
    private static final long WAY_BACK_NS_MAX = 100_000_000;

    static <T> Request<T> get(String path, Decoder<T> decoder) {
        return new Request<>(Kind.GET, path, new byte[0], decoder);
    }

    boolean isWrite() {
        return kind == Kind.WRITE_ONE_ROW || kind == Kind.WRITE_ROWS;
    }

    ByteBuffer[] encode(Route route, String authorization, long leftNs) {
        long ms = Math.max(1, (leftNs - Math.min(leftNs / 5, WAY_BACK_NS_MAX)) / 1_000_000);
        String head = (kind == Kind.GET ? "GET " : "POST ") + route.prefix() + path + " HTTP/1.1\r\n"
                + "Host: " + route.authority() + "\r\n"
                + "User-Agent: stoa-java\r\n"
                + (kind == Kind.READ ? "Accept: application/vnd.apache.arrow.stream\r\n" : "")
                + (kind == Kind.GET ? "" : "Content-Type: application/json\r\nContent-Length: " + body.length + "\r\n")
                + authorization
                + "Stoa-Deadline-Ms: " + ms + "\r\n\r\n";
        return new ByteBuffer[] {ByteBuffer.wrap(head.getBytes(StandardCharsets.US_ASCII)), ByteBuffer.wrap(body)};
    }
}
