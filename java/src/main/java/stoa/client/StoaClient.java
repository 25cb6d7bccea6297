package stoa.client;

import java.lang.ref.Cleaner;
import java.net.InetAddress;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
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
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.memory.RootAllocator;
import stoa.client.CallReport.Operation;
import stoa.client.CallReport.Outcome;

/** Reads feature views and writes rows. One client serves any number of threads. */
public final class StoaClient implements AutoCloseable {
    /** The longest that a node accepts. */
    private static final Duration DEADLINE_MAX = Duration.ofSeconds(60);

    /** Beyond this many views, the cached schemas are dropped. */
    private static final int LAYOUTS_MAX = 1_024;

    /** Beyond this many shapes of reads, their latencies are dropped. */
    private static final int SHAPES_MAX = 1_024;

    /** For connecting, and for reads whose usual latency is not known yet. */
    private static final Duration PATIENCE_DEFAULT = Duration.ofMillis(100);

    /** Stops the threads of a client that was never closed. */
    private static final Cleaner CLEANER = Cleaner.create();

    private final Transport transport;
    private final Call.Policy policy;
    private final Discovery discovery;
    private final BufferAllocator allocator;
    private final Cleaner.Cleanable stop;
    private final Map<String, AtomicReference<Layout>> layouts = new ConcurrentHashMap<>();
    private final boolean hasFixedPatience;
    private final Map<HedgeDelay.Shape, HedgeDelay> hedgeDelays = new ConcurrentHashMap<>();
    private final Set<Call<?>> underWay = ConcurrentHashMap.newKeySet();
    private final Listeners listeners;
    private final Set<RowWriter> writers = ConcurrentHashMap.newKeySet();
    private final Set<FeatureLogger> loggers = ConcurrentHashMap.newKeySet();
    private volatile boolean closing;
    private volatile boolean closed;

    private StoaClient(Builder from) {
        listeners = new Listeners(from.listeners);
        allocator = from.allocator == null ? new RootAllocator() : from.allocator;
        Batch.checkMemoryAccess(allocator);
        Layout.loadClasses();
        if (from.credentials != Credentials.NONE) {
            Pem.makeCertificateOptional(from.tls);
        }
        transport = new Transport(from.tls, from.dns, from.maxThreads);
        stop = CLEANER.register(this, transport::stop);
        String zone = Zones.own(from.zone);
        var nodes = new Nodes(from.nodes, zone, from.avoidFor, transport.resolver, System::nanoTime);
        hasFixedPatience = from.patience != null;
        long patienceNs = (hasFixedPatience ? from.patience : PATIENCE_DEFAULT).toNanos();
        policy = new Call.Policy(nodes, from.credentials, new HedgeBudget(from.hedgeBudget), patienceNs);
        var options = new Discovery.Options(
                Set.copyOf(from.seeds), Map.copyOf(from.nodes), zone, from.pool, from.discoveryInterval);
        discovery = new Discovery(transport, options, nodes, from.credentials);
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
        EventLoop.checkMayWait();
        return await(start(read, deadline));
    }

    /** As {@link #read}, without waiting. If cancelling this very future succeeds, there is nothing to close. */
    public CompletableFuture<Answer> readAsync(Read read, Duration deadline) {
        return expose(start(read, deadline));
    }

    /**
     * Writes or deletes rows. The request is repeated only if it certainly had no effect.
     *
     * @param deadline for all attempts together; more than 60 s counts as 60 s
     * @throws StoaException if nothing was written
     * @throws OutcomeUnknownException if rows may have been written, also after an interrupt or {@link #close}
     * @throws CancellationException if an interrupt or {@link #close} came before the request was sent
     */
    public Written write(Write write, Duration deadline) {
        EventLoop.checkMayWait();
        return await(start(write, deadline));
    }

    /** As {@link #write}, without waiting. Cancelling the future leaves the outcome unknown. */
    public CompletableFuture<Written> writeAsync(Write write, Duration deadline) {
        return expose(start(write, deadline));
    }

    /** As {@link #rowWriter(String, BufferOptions)}, with the default options. */
    public RowWriter rowWriter(String group) {
        return rowWriter(group, BufferOptions.defaults());
    }

    /**
     * Opens a buffered writer, which has a thread of its own until it is closed. Waits for the group's definition.
     *
     * @param group such as {@code shop/products@1}
     * @throws StoaException if there is no such feature group, or no node responds within the options' timeout
     */
    public RowWriter rowWriter(String group, BufferOptions options) {
        var describe = GroupDefinition.request(Write.checkName(group));
        var calls = new Delivery.Calls() {
            @Override
            public GroupDefinition describe(Duration deadline) {
                EventLoop.checkMayWait();
                return await(start(describe, null, deadline));
            }

            @Override
            public FutureRows write(Write write, Duration deadline) {
                return StoaClient.this.write(write, deadline).futureRows;
            }
        };
        var writer = new RowWriter(group, options, calls, listeners, writers::remove);
        writer.start();
        writers.add(writer);
        // close() may have looked before this writer was listed.
        if (closing) {
            writer.close();
            throw new IllegalStateException("the client is closed");
        }
        return writer;
    }

    /** As {@link #logger(String, LogOptions)}, with the default options. */
    public FeatureLogger logger(String view) {
        return logger(view, LogOptions.defaults());
    }

    /**
     * Opens a logger of a view's answers, which has a thread of its own until it is closed. Waits for the view's
     * definition. Every caller that may read the view may log.
     *
     * @param view such as {@code shop/rank@1}
     * @throws IllegalArgumentException if the view has no {@code logging}
     * @throws StoaException if there is no such view, or no node responds within the options' timeout
     */
    public FeatureLogger logger(String view, LogOptions options) {
        var calls = new LogSender.Calls() {
            @Override
            public <T> T call(Request<T> request, Duration deadline) {
                EventLoop.checkMayWait();
                return await(start(request, null, deadline));
            }
        };
        var logger = new FeatureLogger(Read.view(view).name(), options, calls, listeners, loggers::remove);
        logger.start();
        loggers.add(logger);
        // close() may have looked before this logger was listed.
        if (closing) {
            logger.close();
            throw new IllegalStateException("the client is closed");
        }
        return logger;
    }

    /** The discovered nodes that passed their last probe, those in the caller's zone first. */
    public List<URI> discoveredNodes() {
        return discovery.inUse();
    }

    /**
     * Closes the open {@link RowWriter}s and {@link FeatureLogger}s, which waits for their rows, and then cancels the calls under way. Answers that
     * were handed out stay valid until they are closed. It also waits on a thread that was interrupted before the call.
     *
     * @throws BufferedWriteException if such a writer has failed rows; the client is closed nevertheless
     */
    @Override
    public void close() {
        writers.forEach(RowWriter::checkMayWait);
        loggers.forEach(FeatureLogger::checkMayWait);
        closing = true;
        boolean wasInterrupted = Thread.interrupted();
        List<RuntimeException> errors = new ArrayList<>();
        for (RowWriter writer : writers) {
            try {
                writer.close();
            } catch (RuntimeException error) {
                errors.add(error);
            }
        }
        loggers.forEach(FeatureLogger::close);
        closed = true;
        underWay.forEach(call -> call.abort(new CancellationException("the client was closed")));
        stop.clean();
        transport.join();
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
        if (!errors.isEmpty()) {
            errors.stream().skip(1).forEach(errors.get(0)::addSuppressed);
            throw errors.get(0);
        }
    }

    private Request<Answer> request(Read read) {
        String path = Objects.requireNonNull(read, "read").path();
        if (layouts.size() > LAYOUTS_MAX) {
            layouts.clear();
        }
        var layout = layouts.computeIfAbsent(path, unknown -> new AtomicReference<>());
        int rows = read.rows();
        byte[] json = read.json();
        return new Request<>(Request.Kind.READ, path, json, reply -> {
            var origin = new Answer.Origin(read.name(), json, reply.readTimeUs(), read.isPartial);
            return Answer.decode(origin, reply.body(), rows, allocator, layout);
        });
    }

    private HedgeDelay hedgeDelay(Read read) {
        if (hedgeDelays.size() > SHAPES_MAX) {
            hedgeDelays.clear();
        }
        return hedgeDelays.computeIfAbsent(
                HedgeDelay.Shape.of(read), shape -> new HedgeDelay(shape, System.nanoTime()));
    }

    private Call<Answer> start(Read read, Duration deadline) {
        var call = start(request(read), hasFixedPatience ? null : hedgeDelay(read), deadline);
        return observe(call, Operation.READ, read.name());
    }

    private Call<Written> start(Write write, Duration deadline) {
        return observe(start(write.request, null, deadline), write.operation, write.group);
    }

    private <T> Call<T> observe(Call<T> call, Operation operation, String name) {
        if (!listeners.isEmpty()) {
            call.result.whenComplete((value, error) -> {
                CallReport report = call.report(operation, name, Outcome.of(value, error));
                listeners.emit(listener -> listener.onCall(report));
            });
        }
        return call;
    }

    private <T> Call<T> start(Request<T> request, HedgeDelay hedgeDelay, Duration deadline) {
        if (closed) {
            throw new IllegalStateException("the client is closed");
        }
        long timeNs = deadline.isNegative()
                ? 0
                : Collections.min(List.of(deadline, DEADLINE_MAX)).toNanos();
        var call = new Call<>(transport, policy, request, hedgeDelay, timeNs);
        underWay.add(call);
        // The callback also keeps this client reachable until the call ends.
        call.start().whenComplete((value, error) -> underWay.remove(call));
        // close() may have looked before this call was listed.
        if (closed) {
            call.abort(new CancellationException("the client was closed"));
        }
        return call;
    }

    private static <T> T await(Call<T> call) {
        try {
            return call.result.get();
        } catch (InterruptedException interrupted) {
            call.abort(new CancellationException("the calling thread was interrupted"));
            Thread.currentThread().interrupt();
            // The call has ended, so this does not wait. A write that has just succeeded is reported as such.
            return await(call);
        } catch (ExecutionException failed) {
            throw failed.getCause() instanceof RuntimeException cause
                    ? cause
                    : new CompletionException(failed.getCause());
        }
    }

    /** A future whose callbacks run on a worker, where they cannot block an event loop. */
    private <T> CompletableFuture<T> expose(Call<T> call) {
        var future = new CompletableFuture<T>();
        call.result.whenComplete((value, error) -> transport.callbacks.execute(() -> {
            if (error != null) {
                future.completeExceptionally(error);
            } else if (!future.complete(value)) {
                Call.discard(value);
            }
        }));
        future.whenComplete((value, error) -> {
            if (!call.result.isDone()) {
                call.abort(new CancellationException("the call was cancelled"));
            }
        });
        return future;
    }

    /** Needs at least one address, from {@link #discover} or {@link #node}. */
    public static final class Builder {
        private final Map<URI, String> nodes = new LinkedHashMap<>();
        private final Set<URI> seeds = new HashSet<>();
        private final List<StoaListener> listeners = new ArrayList<>();
        private String zone;
        private String pool;
        private Duration discoveryInterval = Duration.ofSeconds(5);
        private double hedgeBudget = 0.1;
        private int maxThreads = 32;
        private Credentials credentials = Credentials.NONE;
        private SSLContext tls;
        private BufferAllocator allocator;
        private Duration patience;
        private Resolver.Dns dns = InetAddress::getAllByName;
        private Duration avoidFor = Duration.ofSeconds(5);

        private Builder() {}

        /**
         * Adds the address of a node or load balancer from which the client learns the cluster's nodes. Requests go
         * directly to those that it can reach and verify, and otherwise to this address.
         */
        public Builder discover(String url) {
            seeds.add(Nodes.address(url));
            return this;
        }

        /** How often nodes are listed and probed: 5 s. */
        public Builder discoveryInterval(Duration interval) {
            this.discoveryInterval = positive("discoveryInterval", interval);
            return this;
        }

        /** Discovers only the nodes of this pool, such as {@code shared}. All pools unless given. */
        public Builder pool(String pool) {
            this.pool = pool;
            return this;
        }

        /** Adds a node's HTTP port, such as {@code https://10.0.1.1:8080}. */
        public Builder node(String url, String zone) {
            nodes.put(Nodes.address(url), Objects.requireNonNull(zone, "zone"));
            return this;
        }

        /**
         * Where the caller runs, such as {@code eu-north-1a}. The environment variable {@code STOA_ZONE} unless given.
         * Without either, all nodes take turns.
         */
        public Builder zone(String zone) {
            this.zone = zone;
            return this;
        }

        /** An API key. */
        public Builder key(String key) {
            Objects.requireNonNull(key, "key");
            credentials = new Credentials(() -> key, false);
            return this;
        }

        /** Is called for each request, on the client's threads, so it should cache. What it throws ends the call. */
        public Builder token(Supplier<String> token) {
            credentials = new Credentials(Objects.requireNonNull(token, "token"), true);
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

        /**
         * A fixed silence after which another node is asked too, at most a quarter of the deadline. Unless it is given,
         * that follows the node's recent latency, and is 1 to 5 ms for small reads.
         */
        public Builder patience(Duration patience) {
            this.patience = positive("patience", patience);
            return this;
        }

        /** For how long a node that failed is asked last: 5 s. */
        public Builder avoidFor(Duration avoidFor) {
            this.avoidFor = positive("avoidFor", avoidFor);
            return this;
        }

        /** Hedged requests per call, on average: 0.1, after a burst of 100. With 0, only failures lead to another. */
        public Builder hedgeBudget(double share) {
            if (!(share >= 0 && share <= 3)) {
                throw new IllegalArgumentException("hedgeBudget must be between 0 and 3");
            }
            this.hedgeBudget = share;
            return this;
        }

        /** The limit of each thread pool (I/O, connecting, tokens, and callbacks that are not blocked): 32. */
        public Builder maxThreads(int maxThreads) {
            if (maxThreads < 1) {
                throw new IllegalArgumentException("maxThreads must be greater than zero");
            }
            this.maxThreads = maxThreads;
            return this;
        }

        /** Adds a receiver of metrics. */
        public Builder listener(StoaListener listener) {
            listeners.add(Objects.requireNonNull(listener, "listener"));
            return this;
        }

        /** For tests. */
        Builder dns(Resolver.Dns dns) {
            this.dns = dns;
            return this;
        }

        /**
         * Does not wait for the cluster. Discovery starts in the background.
         *
         * @throws IllegalStateException if there is no address, or the JVM has not opened {@code java.nio} to Arrow, as
         *     {@code --add-opens=java.base/java.nio=ALL-UNNAMED} does
         */
        public StoaClient build() {
            if (nodes.isEmpty() && seeds.isEmpty()) {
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
