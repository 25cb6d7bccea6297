package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Deque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * One request, over all its attempts. It runs on one event loop; other threads only start and abort it.
 *
 * <p>The attempts of a read race for a response. Those of a write race only for a connection: the first one sends the
 * request, and no other does unless the node reports that nothing was written.
 */
final class Call<T> {
    /** A node that is overtaken after {@code patienceNs} counts as failed. */
    record Policy(Nodes nodes, Credentials credentials, HedgeBudget budget, long patienceNs) {}

    /** Nodes that are waited for at once: more would add to the load that made them slow. */
    static final int WAITING_MAX = 4;
    /** The second is for a connection that was closed just as it was used, and for a node that was busy. */
    private static final int ROUNDS_MAX = 2;
    /** A load balancer keeps choosing a dead node until its health check notices. */
    private static final int BALANCED_FAILURES_MAX = 6;

    private static final long PAUSE_NS_MIN = 5_000_000;

    /** Usually completes on the event loop, so it is never handed to the application. */
    final CompletableFuture<T> result = new CompletableFuture<>();

    private final Transport transport;
    private final ConnectionPool pool;
    private final Policy policy;
    private final Nodes nodes;
    private final Request<T> request;
    /** Null if attempts are hedged only after {@link #patienceNs}. */
    private final HedgeDelay hedgeDelay;

    private final long timeNs;
    private final long endNs;
    private final long patienceNs;
    /** The oldest first. */
    private final List<Attempt> waiting = new ArrayList<>(WAITING_MAX);

    private final List<IOException> failures = new ArrayList<>();
    private Runnable fetchToken;
    private String authorization;
    private Deque<Target> untried;
    /** Set if there is just one URL. It may be a load balancer, so hedging on another connection can help. */
    private boolean mayBeBalanced;

    private EventLoop.Timer deadline;
    private EventLoop.Timer nextStep;
    private volatile Problem lastProblem;
    private long pauseNs = PAUSE_NS_MIN;
    private int rounds;
    /** Only the event loop writes these. */
    private volatile int attempts, hedges;
    /** Set under the lock, so that an abort either prevents a write or knows of it. */
    private volatile boolean mayHaveWritten;

    Call(Transport transport, Policy policy, Request<T> request, HedgeDelay hedgeDelay, long timeNs) {
        this.transport = transport;
        this.pool = transport.nextPool();
        this.policy = policy;
        this.nodes = policy.nodes;
        this.request = request;
        this.hedgeDelay = hedgeDelay;
        this.timeNs = timeNs;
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

    /** Call it once there is a result. */
    CallReport report(CallReport.Operation operation, String name, CallReport.Outcome outcome) {
        // The call may have ended between counting a hedge and starting it.
        int started = attempts, hedged = Math.min(hedges, Math.max(0, started - 1));
        return new CallReport(operation, name, outcome, Duration.ofNanos(timeNs - leftNs()), started, hedged);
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
        untried = nodes.order(request.kind());
        mayBeBalanced = nodes.hasOneName();
        ask(untried.remove());
    }

    private void ask(Target target) {
        if (leftNs() > 0) {
            attempts++;
            Attempt attempt = new Attempt(target);
            waiting.add(attempt);
            plan(hedgeDelayNs(), this::hedge);
            attempt.start();
        }
    }

    /** How long to wait for the newest attempt. */
    private long hedgeDelayNs() {
        Target newest = waiting.getLast().target;
        OptionalLong usualNs = hedgeDelay == null ? OptionalLong.empty() : hedgeDelay.delayNs(newest);
        // If a hedge is slow too, the cause is probably in this JVM, so each further one waits twice as long.
        return usualNs.isEmpty()
                ? patienceNs
                : Math.min(usualNs.getAsLong() << (waiting.size() - 1), timeNs / WAITING_MAX);
    }

    private void hedge() {
        Attempt oldest = waiting.get(0);
        Target next = untried.isEmpty() && mayBeBalanced ? oldest.target : untried.peek();
        if (next == null || waiting.size() == WAITING_MAX) {
            return;
        }
        long waitedNs = System.nanoTime() - oldest.askedNs;
        // Leaving nodes that other calls have found to be down is failover, which the budget must not prevent.
        boolean isFailover = !nodes.isAvoided(next, request.kind())
                && waiting.stream().allMatch(slow -> nodes.hasFailed(slow.target) && !slow.target.equals(next));
        if (isFailover || (waitedNs < patienceNs ? policy.budget.trySpendEarly() : policy.budget.trySpend())) {
            untried.poll();
            hedges += isFailover || request.isWrite() ? 0 : 1;
            ask(next);
        } else {
            plan(Math.max(Math.min(waitedNs, patienceNs) / 2, PAUSE_NS_MIN), this::hedge);
        }
    }

    /** Gives an attempt one address of its host name, and makes the others the next to be tried. */
    private void resolved(Attempt attempt, List<Target> targets) {
        List<Target> free = new ArrayList<>(targets);
        waiting.forEach(other -> free.remove(other.target));
        untried.removeAll(targets);
        attempt.target = free.isEmpty() ? targets.get(0) : free.remove(0);
        for (int at = free.size() - 1; at >= 0; at--) {
            untried.addFirst(free.get(at));
        }
        if (!free.isEmpty()) {
            plan(hedgeDelayNs(), this::hedge);
        }
        attempt.start();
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
            long now = System.nanoTime();
            transport.deprecations.warnOnce(response.deprecation());
            T value = request.decoder().decode(response);
            if (hedgeDelay != null) {
                hedgeDelay.answered(attempt.target, now - attempt.sentNs, now);
            }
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
        if (!request.isBackground()) {
            nodes.answered(attempt.target);
        }
    }

    private void blame(Target target) {
        if (!request.isBackground()) {
            nodes.failed(target);
        }
    }

    private void blameOvertaken(Attempt winner) {
        for (Attempt earlier : waiting.subList(0, waiting.indexOf(winner))) {
            long now = System.nanoTime(), waitedNs = now - earlier.askedNs;
            if (hedgeDelay == null || waitedNs >= patienceNs) {
                blame(earlier.target);
            } else {
                nodes.overtaken(earlier.target, earlier.askedNs);
            }
            if (hedgeDelay != null) {
                hedgeDelay.overtaken(earlier.target, waitedNs, now);
            }
        }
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
            blame(attempt.target);
        }
        pauseNs = Math.max(pauseNs, problem.retryAfter().toNanos());
        moveOn(attempt, new IOException(attempt.target + ": " + problem));
    }

    private void broke(Attempt attempt, Throwable error) {
        blame(attempt.target);
        moveOn(attempt, new IOException(attempt.target + ": " + describe(error) + transport.certificateNote(), error));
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
        pool.loop.cancel(nextStep);
        if (mayHaveWritten) {
            abort(failure);
        } else if (!untried.isEmpty()) {
            ask(untried.remove());
        } else if (!waiting.isEmpty()) {
            plan(Math.max(hedgeDelayNs(), pauseNs), this::hedge);
        } else if (mayBeginRound() && pauseNs < leftNs()) {
            plan(pauseNs, this::beginRound);
        } else if (lastProblem != null && lastProblem.status() == 504) {
            throw expire();
        } else {
            throw new StoaException.Unavailable(lastProblem, failures);
        }
    }

    private boolean mayBeginRound() {
        boolean reachedNode = lastProblem != null && lastProblem.number() != 0;
        boolean blamesBalancer = mayBeBalanced && !reachedNode && request.kind() != Request.Kind.GET;
        return rounds < ROUNDS_MAX || (blamesBalancer && failures.size() < BALANCED_FAILURES_MAX);
    }

    private StoaException expire() {
        Set<URI> silent = new LinkedHashSet<>();
        for (Attempt attempt : waiting) {
            silent.add(attempt.target.node());
            blame(attempt.target);
        }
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
        waiting.forEach(Attempt::abandon);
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
        final long askedNs = System.nanoTime();
        Target target;
        long sentNs;
        /** Null until the target is resolved. */
        private NodePool nodePool;

        private Connection connection;

        Attempt(Target target) {
            this.target = target;
        }

        void start() {
            if (target.isResolved()) {
                nodePool = pool.of(target);
                nodePool.submit(this);
            } else {
                nodes.resolve(target.node())
                        .whenComplete((targets, error) -> pool.loop.execute(() ->
                                ifAwaited(error == null ? () -> resolved(this, targets) : () -> broke(this, error))));
            }
        }

        void abandon() {
            if (nodePool != null) {
                nodePool.abandon(this, connection);
            }
        }

        @Override
        public void assigned(Connection next) {
            connection = next;
        }

        @Override
        public ByteBuffer[] begin(Route route) {
            sentNs = System.nanoTime();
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
