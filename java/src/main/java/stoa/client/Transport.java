package stoa.client;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;

/**
 * A client's connections and threads.
 *
 * <p>It does not use java.net.http, which allocates new buffers for every response, starts a thread per request on
 * small machines, and does not tell whether a failed request was sent.
 */
final class Transport {
    private static final int LOOPS_MAX = 8;
    private static final int CORES_PER_LOOP = 4;
    /** More than one, so that a name whose lookup hangs does not delay the others. */
    private static final int LOOKUPS_MAX = 4;

    private static final long CLOSE_MS_MAX = 5_000;
    /** A connect that takes longer stops counting toward the limit, so that a few lost ones cannot block an address. */
    private static final long CONNECT_STALLED_NS = 2_000_000_000;

    final DeprecationLog deprecations = new DeprecationLog();
    final Resolver resolver;
    final Workers tokens;
    final Workers callbacks;
    private final Workers connects;
    private final Workers handshakes;
    private final Workers lookups;
    private final List<ConnectionPool> pools = new ArrayList<>();
    private final AtomicInteger turn = new AtomicInteger();
    private final SSLContext tls;

    Transport(SSLContext tls, Resolver.Dns dns, int threadsMax) {
        this.tls = tls;
        lookups = new Workers("dns", Math.min(LOOKUPS_MAX, threadsMax), false);
        resolver = new Resolver(dns, lookups::execute);
        tokens = new Workers("token", threadsMax, false);
        connects = new Workers("connect", threadsMax, false);
        callbacks = new Workers("callback", threadsMax, true);
        int loops = Math.max(1, Runtime.getRuntime().availableProcessors() / CORES_PER_LOOP);
        // Handshakes are bound by CPU. More threads would finish none sooner, and would starve the event loops.
        handshakes = new Workers("handshake", Math.min(loops, threadsMax), false);
        while (pools.size() < Math.min(loops, Math.min(LOOPS_MAX, threadsMax))) {
            pools.add(new ConnectionPool(new EventLoop(), connects, handshakes, tls, CONNECT_STALLED_NS));
        }
    }

    ConnectionPool nextPool() {
        return pools.get(Math.floorMod(turn.getAndIncrement(), pools.size()));
    }

    String certificateNote() {
        return Pem.certificateNote(tls);
    }

    void stop() {
        pools.forEach(pool -> pool.loop.stop());
        List.of(tokens, connects, handshakes, lookups, callbacks).forEach(Workers::stop);
    }

    /** Waits until answers that nobody will receive have released their memory. */
    void join() {
        try {
            for (ConnectionPool pool : pools) {
                pool.loop.join(CLOSE_MS_MAX);
            }
            callbacks.join(CLOSE_MS_MAX);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
