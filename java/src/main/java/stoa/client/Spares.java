package stoa.client;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;

/** Replaces a pool's blocked threads while tasks are queued, because they may be waiting for those very tasks. */
final class Spares {
    /** A task that has run for this long counts as blocked. */
    private static final long BLOCKED_NS = 20_000_000;

    private final ThreadPoolExecutor pool;
    private final Map<Thread, Long> startedNs = new ConcurrentHashMap<>();
    private final Set<Thread> threads = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean watching = new AtomicBoolean();

    Spares(ThreadPoolExecutor pool) {
        this.pool = pool;
    }

    Runnable timed(Runnable task) {
        return () -> {
            startedNs.put(Thread.currentThread(), System.nanoTime());
            try {
                task.run();
            } finally {
                startedNs.remove(Thread.currentThread());
            }
        };
    }

    /** Call after queueing a task. */
    void watch() {
        if (!pool.getQueue().isEmpty() && watching.compareAndSet(false, true)) {
            pool.getThreadFactory().newThread(this::replaceBlocked).start();
        }
    }

    void join(long limitMs) throws InterruptedException {
        long endNs = System.nanoTime() + limitMs * 1_000_000;
        for (Thread thread : threads) {
            TimeUnit.NANOSECONDS.timedJoin(thread, endNs - System.nanoTime());
        }
    }

    private void replaceBlocked() {
        try {
            do {
                LockSupport.parkNanos(BLOCKED_NS / 2);
                long now = System.nanoTime();
                long blocked = startedNs.values().stream()
                        .filter(ns -> now - ns >= BLOCKED_NS)
                        .count();
                for (long n = threads.size(); n < blocked && !pool.getQueue().isEmpty(); n++) {
                    Thread thread = pool.getThreadFactory().newThread(this::drain);
                    threads.add(thread);
                    thread.start();
                }
            } while (!pool.getQueue().isEmpty());
        } finally {
            watching.set(false);
        }
        watch();
    }

    private void drain() {
        try {
            for (Runnable task; (task = pool.getQueue().peek()) != null; ) {
                // Unlike polling the queue, this lets a stopped pool terminate.
                if (pool.remove(task)) {
                    Thread.interrupted();
                    task.run();
                }
            }
        } finally {
            threads.remove(Thread.currentThread());
        }
    }
}
