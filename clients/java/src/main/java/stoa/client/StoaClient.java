package stoa.client;

import java.net.URI;
import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.memory.RootAllocator;

/** Reads feature views. One client serves any number of threads. */
public final class StoaClient implements AutoCloseable {
    /** The longest that a node accepts. */
    private static final Duration DEADLINE_MAX = Duration.ofSeconds(60);

    private final Nodes nodes;
    private final Transport transport;
    private final Supplier<String> token;
    private final BufferAllocator allocator;
    private final long patienceNs;
    private final Set<CompletableFuture<Answer>> underWay = ConcurrentHashMap.newKeySet();
    private volatile boolean closed;

    private StoaClient(Builder from) {
        nodes = new Nodes(from.nodes, from.zone, from.avoidFor, System::nanoTime);
        token = from.token;
        patienceNs = from.patience.toNanos();
        allocator = from.allocator == null ? new RootAllocator() : from.allocator;
        // A JVM without Arrow's --add-opens fails here, with Arrow's advice, and not in the first read.
        allocator.buffer(1).close();
        if (token != null) {
            Pem.makeCertificateOptional(from.tls);
        }
        transport = new Transport(from.tls);
    }

    public static Builder builder() {
        return new Builder();
    }

    /**
     * Waits for an answer, which the caller must close.
     *
     * @param deadline for all attempts together; more than 60 s counts as 60 s
     * @throws StoaException if there is no answer
     * @throws CancellationException if the client is closed meanwhile, or the thread is interrupted, which it stays
     */
    public Answer read(Read read, Duration deadline) {
        CompletableFuture<Answer> answer = readAsync(read, deadline);
        try {
            return answer.get();
        } catch (InterruptedException interrupted) {
            answer.cancel(true);
            answer.thenAccept(Answer::close);
            Thread.currentThread().interrupt();
            throw new CancellationException("the reading thread was interrupted");
        } catch (ExecutionException failed) {
            throw failed.getCause() instanceof RuntimeException cause
                    ? cause
                    : new CompletionException(failed.getCause());
        }
    }

    /** As {@link #read}, without waiting. If cancelling this very future succeeds, there is nothing to close. */
    public CompletableFuture<Answer> readAsync(Read read, Duration deadline) {
        Objects.requireNonNull(read, "read");
        if (closed) {
            throw new IllegalStateException("the client is closed");
        }
        long timeNs = deadline.isNegative()
                ? 0
                : Collections.min(List.of(deadline, DEADLINE_MAX)).toNanos();
        CompletableFuture<Answer> answer = new Call(nodes, transport, allocator, timeNs, patienceNs).start(read, token);
        underWay.add(answer);
        answer.whenComplete((found, error) -> underWay.remove(answer));
        // close() may have looked before this read was listed.
        if (closed) {
            answer.cancel(true);
        }
        return answer;
    }

    /** Cancels the reads under way. Answers that were handed out stay valid until they are closed. */
    @Override
    public void close() {
        closed = true;
        underWay.forEach(answer -> answer.cancel(true));
        transport.close();
    }

    /** Needs at least one node. */
    public static final class Builder {
        private final Map<URI, String> nodes = new LinkedHashMap<>();
        private String zone;
        private Supplier<String> token;
        private SSLContext tls;
        private BufferAllocator allocator;
        private Duration patience = Duration.ofMillis(100);
        private Duration avoidFor = Duration.ofSeconds(5);

        private Builder() {}

        /** Adds a node's HTTP port, such as {@code https://10.0.1.1:8080}. */
        public Builder node(String url, String zone) {
            URI uri = URI.create(url.endsWith("/") ? url : url + "/");
            if (!url.matches("https?://[^@?#]+") || uri.getHost() == null) {
                throw new IllegalArgumentException("a node address must be http://HOST:PORT or https://HOST:PORT");
            }
            nodes.put(uri, Objects.requireNonNull(zone, "zone"));
            return this;
        }

        /** Where the caller runs. Without it, all nodes take turns. */
        public Builder zone(String zone) {
            this.zone = zone;
            return this;
        }

        /** An API key. */
        public Builder key(String key) {
            Objects.requireNonNull(key, "key");
            return token(() -> key);
        }

        /** Is called for each read, on the client's threads, so it should cache. What it throws ends the read. */
        public Builder token(Supplier<String> token) {
            this.token = Objects.requireNonNull(token, "token");
            return this;
        }

        /** Whom to trust and which certificate to show: see {@link Pem}. The JVM's default unless given. */
        public Builder tls(SSLContext tls) {
            this.tls = tls;
            return this;
        }

        /** Holds the answers; close it after them and the client. One without a limit unless given. */
        public Builder allocator(BufferAllocator allocator) {
            this.allocator = allocator;
            return this;
        }

        /** The silence after which another node is asked too: 100 ms, and at most a quarter of the deadline. */
        public Builder patience(Duration patience) {
            this.patience = positive("patience", patience);
            return this;
        }

        /** For how long a node that failed is asked last: 5 s. */
        public Builder avoidFor(Duration avoidFor) {
            this.avoidFor = positive("avoidFor", avoidFor);
            return this;
        }

        /** Opens no connection yet. */
        public StoaClient build() {
            if (nodes.isEmpty()) {
                throw new IllegalStateException("at least one node is required");
            }
            return new StoaClient(this);
        }

        private static Duration positive(String name, Duration time) {
            if (time.isNegative() || time.isZero()) {
                throw new IllegalArgumentException(name + " must be greater than zero");
            }
            return time;
        }
    }
}
