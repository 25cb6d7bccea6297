package stoa.client;

import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;

/** A client's connections and threads. */
final class Transport {
    /** Enough for a handshake with a far zone. */
    private static final long LINGER_NS = 1_000_000_000;
    /** Each holds a socket, perhaps to a node that will never answer. */
    private static final int LINGERING_MAX = 64;
    /** Reads that ask for their token at once: more than there are cores. */
    private static final int BEGINNING_MAX = 128;

    // After close(), the JDK still needs its tasks run to end connections.
    private final ThreadPoolExecutor workers = new ThreadPoolExecutor(
            0,
            Integer.MAX_VALUE,
            60,
            TimeUnit.SECONDS,
            new SynchronousQueue<>(),
            Transport::daemon,
            (task, pool) -> daemon(task).start());
    private final ScheduledThreadPoolExecutor timer = new ScheduledThreadPoolExecutor(1, Transport::daemon);
    private final Semaphore lingering = new Semaphore(LINGERING_MAX);
    private final Semaphore beginning = new Semaphore(BEGINNING_MAX);
    private final HttpClient http;

    Transport(SSLContext tls) {
        timer.setRemoveOnCancelPolicy(true);
        // It ends by itself when nothing is planned, so that what lingers at close() is still cut off.
        timer.setKeepAliveTime(5, TimeUnit.SECONDS);
        timer.allowCoreThreadTimeOut(true);
        var builder =
                HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).executor(workers);
        http = (tls == null ? builder : builder.sslContext(tls)).build();
    }

    String certificateNote() {
        return Pem.certificateNote(http.sslContext());
    }

    Exchange send(HttpRequest request) {
        return new Exchange(http, request);
    }

    /**
     * Cancelling closes the connection. If that happened at once, deadlines shorter than a handshake would never
     * get one, and a slow node would be sent a handshake for every read.
     */
    void abandon(Exchange exchange) {
        if (exchange.reply.isDone()) {
            return;
        }
        if (!lingering.tryAcquire()) {
            exchange.cancel();
            return;
        }
        Future<?> end = after(LINGER_NS, exchange::cancel);
        exchange.reply.whenComplete((reply, error) -> {
            end.cancel(false);
            lingering.release();
        });
    }

    /** A supplier of tokens that hangs keeps a few threads; all others give up at their deadline. */
    void inTurn(long limitNs, Runnable task) {
        try {
            if (beginning.tryAcquire(limitNs, TimeUnit.NANOSECONDS)) {
                task.run();
                beginning.release();
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    void execute(Runnable task) {
        workers.execute(task);
    }

    Future<?> after(long delayNs, Runnable task) {
        return timer.schedule(() -> execute(task), delayNs, TimeUnit.NANOSECONDS);
    }

    /** Java 17 cannot close an HttpClient: idle connections end when it is collected, or the node ends them. */
    void close() {
        workers.shutdown();
        try {
            // An answer that is being decoded for nobody gives its memory back before the allocator is closed.
            workers.awaitTermination(5, TimeUnit.SECONDS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static Thread daemon(Runnable task) {
        Thread thread = new Thread(task, "stoa-client");
        thread.setDaemon(true);
        return thread;
    }
}
