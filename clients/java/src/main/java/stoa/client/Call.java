package stoa.client;

import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import org.apache.arrow.memory.BufferAllocator;

/**
 * One read, over all its attempts.
 *
 * <p>Completing the result runs the caller's code, so that never happens under the lock or on the timer's thread.
 */
final class Call {
    /** Nodes that are waited for at once: more would add to the load that made them slow. */
    private static final int WAITING_MAX = 4;
    /** The second is for a connection that was closed just as it was used, and for a node that was busy. */
    private static final int ROUNDS_MAX = 2;

    private static final long PAUSE_NS_MIN = 5_000_000;

    private final Nodes nodes;
    private final Transport transport;
    private final BufferAllocator allocator;
    private final long endNs;
    private final long patienceNs;
    private final CompletableFuture<Answer> result = new CompletableFuture<>();
    /** The oldest first. */
    private final Map<URI, Exchange> waiting = new LinkedHashMap<>();

    private final List<IOException> failures = new ArrayList<>();
    private Request request;
    private Queue<URI> untried;
    private Future<?> nextStep = CompletableFuture.completedFuture(null);
    private Problem lastProblem;
    private long pauseNs = PAUSE_NS_MIN;
    private int rounds;

    Call(Nodes nodes, Transport transport, BufferAllocator allocator, long timeNs, long patienceNs) {
        this.nodes = nodes;
        this.transport = transport;
        this.allocator = allocator;
        this.endNs = System.nanoTime() + timeNs;
        this.patienceNs = Math.min(patienceNs, timeNs / WAITING_MAX);
    }

    CompletableFuture<Answer> start(Read read, Supplier<String> token) {
        // The timeout of java.net.http ends with the headers, and would let a stalled body wait for ever.
        Future<?> deadline = transport.after(leftNs(), () -> result.completeExceptionally(expire()));
        result.whenComplete((answer, error) -> {
            deadline.cancel(false);
            abandon();
        });
        Runnable begin = guarded(() -> {
            request = new Request(read, token);
            beginRound();
        });
        transport.execute(() -> transport.inTurn(leftNs(), begin));
        return result;
    }

    private synchronized void beginRound() {
        rounds++;
        untried = nodes.order();
        askNext();
    }

    private synchronized void askNext() {
        if (result.isDone() || leftNs() <= 0 || untried.isEmpty() || waiting.size() == WAITING_MAX) {
            return;
        }
        URI node = untried.remove();
        Exchange exchange = transport.send(request.to(node, leftNs()));
        waiting.put(node, exchange);
        plan(patienceNs, this::askNext);
        exchange.reply.whenComplete((reply, error) -> transport.execute(guarded(() -> handle(node, reply, error))));
    }

    private void handle(URI node, Exchange.Reply reply, Throwable error) {
        if (result.isDone()) {
            return;
        }
        if (error != null) {
            broke(node, error);
        } else if (reply.status() == 200) {
            deliver(node, reply.body());
        } else {
            refused(node, Problem.parse(reply.status(), reply.body()));
        }
    }

    private void deliver(URI node, byte[] body) {
        try {
            Answer answer = Answer.decode(body, request.rows, allocator);
            won(node);
            if (!result.complete(answer)) {
                answer.close();
            }
        } catch (IOException malformed) {
            broke(node, malformed);
        }
    }

    private synchronized void won(URI node) {
        waiting.keySet().stream().takeWhile(earlier -> !earlier.equals(node)).forEach(nodes::failed);
        nodes.answered(node);
    }

    private synchronized void refused(URI node, Problem problem) {
        if (problem.isFinal()) {
            won(node);
            throw new StoaException.Rejected(problem);
        }
        // A quota is one project's, and says nothing about the node.
        if (problem.status() != 429) {
            nodes.failed(node);
        }
        lastProblem = problem;
        pauseNs = Math.max(pauseNs, problem.retryAfter().toNanos());
        moveOn(node, new IOException(node + ": " + problem));
    }

    private void broke(URI node, Throwable error) {
        nodes.failed(node);
        moveOn(node, new IOException(node + ": " + describe(error) + transport.certificateNote(), error));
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

    private synchronized void moveOn(URI node, IOException failure) {
        waiting.remove(node);
        failures.add(failure);
        if (!untried.isEmpty() || !waiting.isEmpty()) {
            askNext();
        } else if (rounds < ROUNDS_MAX && pauseNs < leftNs()) {
            plan(pauseNs, this::beginRound);
        } else if (lastProblem != null && lastProblem.status() == 504) {
            throw expire();
        } else {
            throw new StoaException.Unavailable(lastProblem, failures);
        }
    }

    private synchronized StoaException expire() {
        waiting.keySet().forEach(nodes::failed);
        return new StoaException.DeadlineExceeded(waiting.keySet(), lastProblem, failures);
    }

    private synchronized void abandon() {
        nextStep.cancel(false);
        waiting.values().forEach(transport::abandon);
        waiting.clear();
    }

    private void plan(long delayNs, Runnable step) {
        nextStep.cancel(false);
        nextStep = transport.after(delayNs, guarded(step));
    }

    /** What a step throws is the result. */
    private Runnable guarded(Runnable step) {
        return () -> {
            try {
                step.run();
            } catch (RuntimeException | Error error) {
                result.completeExceptionally(error);
            }
        };
    }

    private long leftNs() {
        return endNs - System.nanoTime();
    }
}
