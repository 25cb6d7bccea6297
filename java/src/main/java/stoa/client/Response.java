package stoa.client;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Locale;
import java.util.regex.Pattern;

/** An HTTP/1.1 response (RFC 9112), parsed incrementally into buffers that are reused. */
final class Response {
    /** Above the largest answer of a node: 2 million values of 16 bytes, 32 MiB of texts, and their offsets. */
    private static final int BODY_BYTES_MAX = 128 << 20;
    /** For all lines before, between or after the parts of the body. */
    private static final int HEAD_BYTES_MAX = 256 << 10;

    private static final Pattern STATUS_LINE = Pattern.compile("HTTP/1\\.[01] [1-9]\\d\\d( .*)?", Pattern.DOTALL);

    private enum State {
        STATUS,
        HEADERS,
        BODY,
        UNTIL_CLOSE,
        CHUNK_SIZE,
        CHUNK,
        CHUNK_END,
        TRAILERS,
        DONE
    }

    private final StringBuilder line = new StringBuilder();
    private State state = State.STATUS;
    private byte[] body = new byte[0];
    private int bodyBytes;
    private int headBytes;
    /** What is missing of the body or chunk; -1 if unknown. */
    private int remaining;

    private int status;
    private boolean chunked;
    private boolean keepsAlive;
    private String instance;
    private String deprecation;
    private long readTimeUs;
    private long clusterTimeUs;

    /** Prepares a complete response for reuse. */
    Response reset() {
        state = State.STATUS;
        bodyBytes = 0;
        headBytes = 0;
        return this;
    }

    /** Consumes input up to the end of the response, and returns whether it is complete. */
    boolean feed(ByteBuffer input) throws IOException {
        while (state != State.DONE && input.hasRemaining()) {
            if (state == State.UNTIL_CLOSE) {
                append(input, input.remaining());
            } else if (state == State.BODY || state == State.CHUNK) {
                int bytes = Math.min(remaining, input.remaining());
                append(input, bytes);
                remaining -= bytes;
                if (remaining == 0) {
                    state = chunked ? State.CHUNK_END : State.DONE;
                }
            } else if (readLine(input)) {
                state = parseLine(line.toString().stripTrailing());
                line.setLength(0);
            }
        }
        return state == State.DONE;
    }

    void endOfStream() throws IOException {
        if (state != State.UNTIL_CLOSE) {
            throw new EOFException("the connection was closed before the response was complete");
        }
        state = State.DONE;
    }

    boolean hasHead() {
        return state != State.STATUS && state != State.HEADERS;
    }

    int status() {
        return status;
    }

    boolean keepsAlive() {
        return keepsAlive;
    }

    /** The Stoa-Instance header, or an empty string. */
    String instance() {
        return instance;
    }

    /** The Stoa-Deprecation header, or an empty string. */
    String deprecation() {
        return deprecation;
    }

    /** The Stoa-Read-Time-Us header, or 0. */
    long readTimeUs() {
        return readTimeUs;
    }

    /** The Stoa-Cluster-Time-Us header, or 0. */
    long clusterTimeUs() {
        return clusterTimeUs;
    }

    ByteBuffer body() {
        return ByteBuffer.wrap(body, 0, bodyBytes);
    }

    byte[] copyBody() {
        return Arrays.copyOf(body, bodyBytes);
    }

    private boolean readLine(ByteBuffer input) throws IOException {
        while (input.hasRemaining()) {
            require(++headBytes <= HEAD_BYTES_MAX, "the headers are too large");
            char next = (char) (input.get() & 0xff);
            if (next == '\n') {
                return true;
            }
            line.append(next);
        }
        return false;
    }

    private State parseLine(String text) throws IOException {
        return switch (state) {
            case STATUS -> parseStatus(text);
            case HEADERS -> text.isEmpty() ? endHead() : parseHeader(text);
            case CHUNK_SIZE -> {
                remaining = parseSize(text.split(";", 2)[0].strip(), 16);
                yield remaining == 0 ? State.TRAILERS : State.CHUNK;
            }
            case CHUNK_END -> {
                require(text.isEmpty(), "a chunk is longer than its size");
                yield State.CHUNK_SIZE;
            }
            case TRAILERS -> text.isEmpty() ? State.DONE : State.TRAILERS;
            default -> throw new IllegalStateException(state + " has no lines");
        };
    }

    private State parseStatus(String text) throws IOException {
        require(STATUS_LINE.matcher(text).matches(), "no status line");
        status = Integer.parseInt(text, 9, 12, 10);
        keepsAlive = text.startsWith("HTTP/1.1");
        remaining = -1;
        chunked = false;
        instance = "";
        deprecation = "";
        readTimeUs = 0;
        return State.HEADERS;
    }

    private State parseHeader(String text) throws IOException {
        if (hasName(text, "content-length:")) {
            int length = parseSize(value(text), 10);
            require(remaining < 0 || remaining == length, "conflicting lengths");
            remaining = length;
        } else if (hasName(text, "transfer-encoding:")) {
            require(value(text).equalsIgnoreCase("chunked"), "unsupported transfer encoding");
            chunked = true;
        } else if (hasName(text, "connection:")) {
            keepsAlive &= !value(text).toLowerCase(Locale.ROOT).contains("close");
        } else if (hasName(text, "stoa-instance:")) {
            instance = value(text);
        } else if (hasName(text, "stoa-deprecation:")) {
            deprecation = value(text);
        } else if (hasName(text, "stoa-read-time-us:")) {
            readTimeUs = parseTime(value(text));
        } else if (hasName(text, "stoa-cluster-time-us:")) {
            clusterTimeUs = parseTime(value(text));
        }
        return State.HEADERS;
    }

    private State endHead() throws IOException {
        require(!chunked || remaining < 0, "both a length and chunks");
        if (status < 200) {
            return State.STATUS;
        }
        if (status == 204 || status == 304 || remaining == 0) {
            return State.DONE;
        }
        keepsAlive &= chunked || remaining > 0;
        return chunked ? State.CHUNK_SIZE : remaining > 0 ? State.BODY : State.UNTIL_CLOSE;
    }

    /** The buffer grows with the bytes that arrive, whatever length was announced. */
    private void append(ByteBuffer input, int bytes) throws IOException {
        require(bytes <= BODY_BYTES_MAX - bodyBytes, "the body is too large");
        if (bodyBytes + bytes > body.length) {
            body = Arrays.copyOf(body, Math.max(bodyBytes + bytes, Math.min(2 * body.length, BODY_BYTES_MAX)));
        }
        input.get(body, bodyBytes, bytes);
        bodyBytes += bytes;
        headBytes = 0;
    }

    private static int parseSize(String text, int radix) throws IOException {
        require(!text.isEmpty(), "a length is empty");
        long size = 0;
        for (int at = 0; at < text.length(); at++) {
            int digit = Character.digit(text.charAt(at), radix);
            require(digit >= 0, "a length is not a number");
            size = size * radix + digit;
            require(size <= BODY_BYTES_MAX, "the body is too large");
        }
        return (int) size;
    }

    private static long parseTime(String text) throws IOException {
        try {
            return Long.parseLong(text);
        } catch (NumberFormatException invalid) {
            throw new IOException("invalid HTTP response: a time is not a number", invalid);
        }
    }

    private static boolean hasName(String header, String name) {
        return header.regionMatches(true, 0, name, 0, name.length());
    }

    private static String value(String header) {
        return header.substring(header.indexOf(':') + 1).strip();
    }

    private static void require(boolean condition, String otherwise) throws IOException {
        if (!condition) {
            throw new IOException("invalid HTTP response: " + otherwise);
        }
    }
}
