package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * One request, over all its attempts. It runs on one event loop; other threads only start and abort it.
 *
 * <p>The attempts of a read race for a response. Those of a write race only for a connection: the first one sends the
 * request, and no other does unless the node reports that nothing was written.
 */
final class Call<T> {
    record Policy(Nodes nodes, Credentials credentials, HedgeBudget budget, long patienceNs) {}

    /** Nodes that are waited for at once: more would add to the load that made them slow. */
    static final int WAITING_MAX = 4;
    /** The second is for a connection that was closed just as it was used, and for a node that was busy. */
    private static final int ROUNDS_MAX = 2;
    /** A load balancer keeps choosing a dead node until its health check notices. */
    private static final int BALANCED_ROUNDS_MAX = 6;

    private static final long PAUSE_NS_MIN = 5_000_000;

    /** Usually completes on the event loop, so it is never handed to the application. */
    final CompletableFuture<T> result = new CompletableFuture<>();

    private final Transport transport;
    private final ConnectionPool pool;
    private final Policy policy;
    private final Nodes nodes;
    private final Request<T> request;
    private final long endNs;
    private final long patienceNs;
    /** The oldest first. */
    private final List<Attempt> waiting = new ArrayList<>(WAITING_MAX);

    private final List<IOException> failures = new ArrayList<>();
    private Runnable fetchToken;
    private String authorization;
    private Queue<URI> untried;
    /** Set if there is just one address. It may be a load balancer, so hedging on another connection can help. */
    private URI onlyNode;

    private EventLoop.Timer deadline;
    private EventLoop.Timer nextStep;
    private volatile Problem lastProblem;
    private long pauseNs = PAUSE_NS_MIN;
    private int rounds;
    /** Set under the lock, so that an abort either prevents a write or knows of it. */
    private volatile boolean mayHaveWritten;

    Call(Transport transport, Policy policy, Request<T> request, long timeNs) {
        this.transport = transport;
        this.pool = transport.nextPool();
        this.policy = policy;
        this.nodes = policy.nodes;
        this.request = request;
        this.endNs = System.nanoTime() + timeNs;
        this.patienceNs = Math.min(policy.patienceNs, timeNs / WAITING_MAX);
    }

    CompletableFuture<T> start() {
        policy.budget.earn();
        pool.loop.execute(guarded(this::begin));
        return result;
    }

    /** Fails the call, unless it has ended. */
    synchronized void abort(Throwable error) {
        if (result.completeExceptionally(mayHaveWritten ? new OutcomeUnknownException(error, lastProblem) : error)) {
            pool.loop.execute(this::cleanUp);
        }
    }

    /** Releases a result that nobody will receive. */
    static void discard(Object value) {
        if (value instanceof Answer answer) {
            answer.close();
        }
    }

    private void begin() {
        deadline = pool.loop.after(leftNs(), guarded(() -> abort(expire())));
        if (policy.credentials.mayBlock()) {
            fetchToken = guarded(() -> {
                authorization = policy.credentials.header();
                pool.loop.execute(guarded(this::beginRound));
            });
            transport.tokens.execute(fetchToken);
        } else {
            authorization = policy.credentials.header();
            beginRound();
        }
    }

    private void beginRound() {
        rounds++;
        untried = nodes.order();
        onlyNode = untried.size() == 1 ? untried.element() : null;
        ask(untried.remove());
    }

    private void ask(URI node) {
        if (leftNs() > 0) {
            Attempt attempt = new Attempt(node);
            waiting.add(attempt);
            plan(patienceNs, this::hedge);
            attempt.nodePool.submit(attempt);
        }
    }

    private void hedge() {
        URI next = untried.isEmpty() ? onlyNode : untried.element();
        if (next == null || waiting.size() == WAITING_MAX) {
            return;
        }
        // Leaving nodes that other calls have found to be down is failover, which the budget must not prevent.
        boolean isFailover = !nodes.hasFailed(next) && waiting.stream().allMatch(slow -> nodes.hasFailed(slow.node));
        if (isFailover || policy.budget.trySpend()) {
            untried.poll();
            ask(next);
        } else {
            plan(Math.max(patienceNs / 2, PAUSE_NS_MIN), this::hedge);
        }
    }

    /** Makes this attempt the only one that sends the write. */
    private synchronized boolean claim(Attempt attempt) {
        if (result.isDone() || !waiting.contains(attempt)) {
            return false;
        }
        mayHaveWritten = true;
        lastProblem = null;
        pool.loop.cancel(nextStep);
        blameOvertaken(attempt);
        waiting.remove(attempt);
        abandonAll();
        waiting.add(attempt);
        return true;
    }

    private void deliver(Attempt attempt, Response response) {
        try {
            T value = request.decoder().decode(response);
            won(attempt);
            cleanUp();
            if (!result.complete(value)) {
                discard(value);
            }
        } catch (IOException malformed) {
            broke(attempt, malformed);
        }
    }

    private void won(Attempt attempt) {
        blameOvertaken(attempt);
        nodes.answered(attempt.node);
    }

    private void blameOvertaken(Attempt winner) {
        waiting.subList(0, waiting.indexOf(winner)).forEach(earlier -> nodes.failed(earlier.node));
    }

    private void refused(Attempt attempt, Response response) {
        JsonNode body = Json.parseOrMissing(response.copyBody());
        Problem problem = Problem.parse(response.status(), body);
        lastProblem = problem;
        if (problem.wroteNothing(body, request.kind() == Request.Kind.WRITE_ONE_ROW)) {
            mayHaveWritten = false;
        }
        if (problem.isFinal()) {
            won(attempt);
            throw new StoaException.Rejected(problem);
        }
        // A quota is one project's, and says nothing about the node.
        if (problem.status() != 429) {
            nodes.failed(attempt.node);
        }
        pauseNs = Math.max(pauseNs, problem.retryAfter().toNanos());
        moveOn(attempt, new IOException(attempt.node + ": " + problem));
    }

    private void broke(Attempt attempt, Throwable error) {
        nodes.failed(attempt.node);
        moveOn(attempt, new IOException(attempt.node + ": " + describe(error) + transport.certificateNote(), error));
    }

    /** The JDK exposes a TLS alert only as text. */
    private static String describe(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (String.valueOf(cause.getMessage()).contains("Received fatal alert: handshake_failure")) {
                return cause + " (the node probably rejected the client certificate)";
            }
        }
        return error.toString();
    }

    private void moveOn(Attempt attempt, IOException failure) {
        waiting.remove(attempt);
        failures.add(failure);
        if (mayHaveWritten) {
            abort(failure);
        } else if (!untried.isEmpty()) {
            ask(untried.remove());
        } else if (!waiting.isEmpty()) {
            plan(Math.max(patienceNs, pauseNs), this::hedge);
        } else if (rounds < roundsMax() && pauseNs < leftNs()) {
            plan(pauseNs, this::beginRound);
        } else if (lastProblem != null && lastProblem.status() == 504) {
            throw expire();
        } else {
            throw new StoaException.Unavailable(lastProblem, failures);
        }
    }

    private int roundsMax() {
        boolean reachedNode = lastProblem != null && lastProblem.number() != 0;
        return onlyNode == null || reachedNode || request.kind() == Request.Kind.GET ? ROUNDS_MAX : BALANCED_ROUNDS_MAX;
    }

    private StoaException expire() {
        Set<URI> silent = new LinkedHashSet<>();
        waiting.forEach(attempt -> silent.add(attempt.node));
        silent.forEach(nodes::failed);
        return new StoaException.DeadlineExceeded(silent, lastProblem, failures);
    }

    private void cleanUp() {
        pool.loop.cancel(deadline);
        pool.loop.cancel(nextStep);
        abandonAll();
        if (rounds == 0) {
            transport.tokens.remove(fetchToken);
        }
    }

    private void abandonAll() {
        waiting.forEach(attempt -> attempt.nodePool.abandon(attempt, attempt.connection));
        waiting.clear();
    }

    private void plan(long delayNs, Runnable step) {
        pool.loop.cancel(nextStep);
        nextStep = pool.loop.after(delayNs, guarded(step));
    }

    /** What a step throws is the result. No step runs once there is one. */
    private Runnable guarded(Runnable step) {
        return () -> {
            try {
                if (!result.isDone()) {
                    step.run();
                }
            } catch (RuntimeException | Error error) {
                abort(error);
            }
        };
    }

    private long leftNs() {
        return endNs - System.nanoTime();
    }

    private final class Attempt implements Exchange {
        final URI node;
        final NodePool nodePool;
        Connection connection;

        Attempt(URI node) {
            this.node = node;
            nodePool = pool.of(node);
        }

        @Override
        public void assigned(Connection next) {
            connection = next;
        }

        @Override
        public ByteBuffer[] begin(Route route) {
            return !request.isWrite() || claim(this) ? request.encode(route, authorization, leftNs()) : null;
        }

        @Override
        public void replied(Response response) {
            ifAwaited(response.status() == 200 ? () -> deliver(this, response) : () -> refused(this, response));
        }

        @Override
        public void failed(Throwable error) {
            ifAwaited(() -> broke(this, error));
        }

        private void ifAwaited(Runnable step) {
            if (waiting.contains(this)) {
                guarded(step).run();
            }
        }
    }
}
