package stoa.client;

import java.time.Duration;

/** The settings of a {@link FeatureLogger}. Immutable: each method gives a new one. */
public final class LogOptions {
    private final BufferOptions buffer;

    private LogOptions(BufferOptions buffer) {
        this.buffer = buffer;
    }

    public static LogOptions defaults() {
        return new LogOptions(BufferOptions.defaults());
    }

    /** Requests are dropped while the unacknowledged ones take this much memory: 32 MiB. */
    public LogOptions maxBytes(long maxBytes) {
        return new LogOptions(buffer.maxBytes(maxBytes));
    }

    /** How long rows wait for the cluster before they are dropped: 30 s, up to 60 s. */
    public LogOptions timeout(Duration timeout) {
        return new LogOptions(buffer.timeout(timeout));
    }

    long maxBytes() {
        return buffer.maxBytes;
    }

    Duration timeout() {
        return buffer.timeout;
    }
}
