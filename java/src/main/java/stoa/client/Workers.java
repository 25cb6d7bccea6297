package stoa.client;

import java.util.concurrent.LinkedTransferQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** A bounded pool for work that may block. It starts a thread only if none is idle, and queues at its limit. */
final class Workers {
    /** ThreadPoolExecutor adds a thread only when its queue refuses a task. */
    private static final class Handoff extends LinkedTransferQueue<Runnable> {
        private static final long serialVersionUID = 1;

        @Override
        public boolean offer(Runnable task) {
            return tryTransfer(task);
        }
    }

    private static final ThreadLocal<Workers> CURRENT = new ThreadLocal<>();

    private final Handoff queue = new Handoff();
    private final ThreadPoolExecutor pool;
    private final Spares spares;

    /** With {@code replacesBlocked}, blocked threads do not count toward the limit, and tasks cannot be removed. */
    Workers(String name, int threadsMax, boolean replacesBlocked) {
        // One thread never times out, so a queued task always finds a worker.
        pool = new ThreadPoolExecutor(
                1, threadsMax, 60, TimeUnit.SECONDS, queue, task -> thread(name, task), this::enqueue);
        spares = replacesBlocked ? new Spares(pool) : null;
    }

    void execute(Runnable task) {
        pool.execute(spares == null ? task : spares.timed(task));
    }

    void remove(Runnable task) {
        pool.remove(task);
    }

    /** Queued tasks still run. Later ones run on the thread that submits them. */
    void stop() {
        pool.shutdown();
    }

    void join(long limitMs) throws InterruptedException {
        if (CURRENT.get() != this) {
            pool.awaitTermination(limitMs, TimeUnit.MILLISECONDS);
            if (spares != null) {
                spares.join(limitMs);
            }
        }
    }

    private void enqueue(Runnable task, ThreadPoolExecutor full) {
        queue.put(task);
        if (full.isShutdown() && full.remove(task)) {
            task.run();
        } else if (spares != null) {
            spares.watch();
        }
    }

    private Thread thread(String name, Runnable task) {
        Thread thread = new Thread(() -> {
            CURRENT.set(this);
            task.run();
        });
        thread.setName("stoa-client-" + name);
        thread.setDaemon(true);
        return thread;
    }
}
