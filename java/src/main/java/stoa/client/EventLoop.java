package stoa.client;

import java.io.Closeable;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.System.Logger.Level;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.Queue;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentLinkedQueue;

/** A thread that runs sockets, timers and tasks. Other threads may call only execute, stop and join. */
final class EventLoop {
    final class Timer implements Comparable<Timer> {
        private final long sequence = timersCreated++;
        private final long dueNs;
        private final Runnable task;

        private Timer(long dueNs, Runnable task) {
            this.dueNs = dueNs;
            this.task = task;
        }

        @Override
        public int compareTo(Timer other) {
            return Long.signum(dueNs == other.dueNs ? sequence - other.sequence : dueNs - other.dueNs);
        }
    }

    /** Tasks between two polls, so that a flood of requests does not starve responses and deadlines. */
    private static final int TASKS_MAX = 64;

    private static final class IoThread extends Thread {
        IoThread(Runnable task) {
            super(task, "stoa-client-io");
        }
    }

    private final Selector selector;
    private final Thread thread = new IoThread(this::run);
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final TreeSet<Timer> timers = new TreeSet<>();
    private long timersCreated;
    private volatile boolean stopped;

    EventLoop() {
        try {
            selector = Selector.open();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        thread.setDaemon(true);
        thread.start();
    }

    /** An I/O thread that waited for a call would stop all of its calls and their deadlines. */
    static void checkMayWait() {
        if (Thread.currentThread() instanceof IoThread) {
            throw new IllegalStateException("a listener must not wait for the client; use another thread");
        }
    }

    void execute(Runnable task) {
        tasks.add(task);
        if (Thread.currentThread() != thread) {
            selector.wakeup();
        }
    }

    Timer after(long delayNs, Runnable task) {
        Timer timer = new Timer(System.nanoTime() + delayNs, task);
        timers.add(timer);
        return timer;
    }

    void cancel(Timer timer) {
        if (timer != null) {
            timers.remove(timer);
        }
    }

    SelectionKey register(SocketChannel channel, Runnable onReady) throws IOException {
        return channel.register(selector, 0, onReady);
    }

    /** Closes all sockets, and drops the remaining tasks and timers. */
    void stop() {
        stopped = true;
        selector.wakeup();
    }

    void join(long limitMs) throws InterruptedException {
        thread.join(limitMs);
    }

    static void closeQuietly(Closeable resource) {
        try {
            resource.close();
        } catch (IOException error) {
            Reloading.LOG.log(Level.DEBUG, "cannot close a socket", error);
        }
    }

    private void run() {
        while (!stopped) {
            try {
                turn();
            } catch (IOException | RuntimeException | Error error) {
                report(error);
            }
        }
        selector.keys().forEach(key -> closeQuietly(key.channel()));
        closeQuietly(selector);
    }

    private static void report(Throwable error) {
        try {
            Reloading.LOG.log(Level.ERROR, "unexpected error on the I/O thread", error);
        } catch (RuntimeException | Error unlogged) {
            // Logging fails too while the heap is full, and the deadlines of all calls depend on this thread.
        }
    }

    private void turn() throws IOException {
        // A pending interrupt would make every poll return at once.
        Thread.interrupted();
        long waitNs = timers.isEmpty() ? Long.MAX_VALUE : timers.first().dueNs - System.nanoTime();
        if (waitNs <= 0 || !tasks.isEmpty()) {
            selector.selectNow(EventLoop::ready);
        } else {
            selector.select(EventLoop::ready, timers.isEmpty() ? 0 : waitNs / 1_000_000 + 1);
        }
        long now = System.nanoTime();
        while (!timers.isEmpty() && timers.first().dueNs - now <= 0) {
            timers.pollFirst().task.run();
        }
        for (int n = 0; n < TASKS_MAX && !tasks.isEmpty(); n++) {
            tasks.remove().run();
        }
    }

    private static void ready(SelectionKey key) {
        ((Runnable) key.attachment()).run();
    }
}
