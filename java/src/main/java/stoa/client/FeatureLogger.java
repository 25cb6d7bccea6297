package stoa.client;

import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.function.Consumer;

/**
 * Logs the answers of a view that has {@code logging}, without waiting for the cluster. Threads can share it.
 *
 * <p>Rows that do not fit the buffer or the view's setting, or that the cluster does not take, are dropped and {@linkplain #counts
 * counted}. The logger follows changes of the view's setting within seconds.
 */
public final class FeatureLogger implements AutoCloseable {
    static final String TOO_LARGE = "the logged rows of a request take more than 8 MiB";

    /** The time between two requests for the view's setting, and the deadline of each. */
    private static final Duration REFRESH_PAUSE = Duration.ofSeconds(5);
    /** The least time between two warnings about dropped rows. */
    private static final long WARNING_PAUSE_NS = 60_000_000_000L;

    private final String view;
    private final LogSender.Calls calls;
    private final Listeners listeners;
    private final Consumer<FeatureLogger> onClosed;
    private final LogBuffer buffer;
    private final LogSender sender;
    private final Thread background = new Thread(this::run, "stoa-client-logger");
    private final Thread atExit = new Thread(this::flush, "stoa-client-exit");
    /** As of the last time that it was on. */
    private volatile LogSetting setting;

    private volatile boolean isOn = true;
    // Only the background thread uses these.
    private LogBuffer.Totals reported = new LogBuffer.Totals(0, 0, 0);
    private long warnedRows, warnedNs = System.nanoTime() - WARNING_PAUSE_NS;

    FeatureLogger(
            String view,
            LogOptions options,
            LogSender.Calls calls,
            Listeners listeners,
            Consumer<FeatureLogger> onClosed) {
        this.view = view;
        this.calls = calls;
        this.listeners = listeners;
        this.onClosed = onClosed;
        buffer = new LogBuffer(options.maxBytes());
        sender = new LogSender(view, calls, options.timeout());
        setting = calls.call(LogSetting.request(view), options.timeout())
                .orElseThrow(() -> new IllegalArgumentException(
                        "view " + view + " has no log; add `logging: true` to its definition"));
    }

    /** Such as {@code shop/rank@1}. */
    public String view() {
        return view;
    }

    /**
     * Copies the logged rows of an answer, with the keys and inputs of its read. The answer can then be closed.
     *
     * @return whether the request was buffered, and neither outside the sample nor dropped
     * @throws IllegalArgumentException if the answer is of another view, or the entry does not fit it
     * @throws IllegalStateException if the answer is closed
     */
    public boolean log(Answer answer, LogEntry entry) {
        answer.checkOpen();
        if (!view.equals(answer.origin.view())) {
            throw new IllegalArgumentException("the answer is of " + answer.origin.view() + ", not of " + view);
        }
        LogSetting current = setting;
        entry.check(answer);
        int rows = entry.rows(answer);
        if (!isOn || !answer.origin.isLogged() || !current.samples(entry.idBytes)) {
            buffer.skip(rows);
            return false;
        }
        // It does not throw, because a change of the setting must not fail the caller's requests.
        String mismatch = current.mismatch(entry);
        if (mismatch != null) {
            buffer.drop(rows, mismatch);
            return false;
        }
        if (!buffer.admit(rows)) {
            return false;
        }
        LogRecord record;
        // Closing the answer would free its memory.
        synchronized (answer) {
            answer.checkOpen();
            record = LogRecord.copy(answer, entry);
        }
        if (record == null) {
            buffer.drop(rows, TOO_LARGE);
        }
        return record != null && buffer.add(record);
    }

    /** Whether a request would be logged. Use it to skip preparing an entry. */
    public boolean samples(String requestId) {
        return isOn && setting.samples(requestId.getBytes(StandardCharsets.UTF_8));
    }

    /** What has become of the rows so far. */
    public LogCounts counts() {
        return buffer.counts();
    }

    /**
     * Sends the rows so far, and waits until each is durable or dropped.
     *
     * @throws CancellationException if the thread is interrupted, which it stays
     */
    public LogCounts flush() {
        checkMayWait();
        try {
            buffer.flush();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new CancellationException("the calling thread was interrupted");
        }
        return counts();
    }

    /** Sends the rows so far, and waits for them unless the thread is interrupted. Later rows are dropped. */
    @Override
    public void close() {
        checkMayWait();
        buffer.close();
        try {
            background.join();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    void checkMayWait() {
        EventLoop.checkMayWait();
        if (Thread.currentThread() == background) {
            throw new IllegalStateException("a listener must not wait for its logger");
        }
    }

    void start() {
        try {
            Runtime.getRuntime().addShutdownHook(atExit);
        } catch (IllegalStateException exiting) {
            // The application's own shutdown hook has opened the logger, and has to close it.
        }
        background.setDaemon(true);
        background.start();
    }

    private void run() {
        listeners.emit(listener -> listener.onRowsLogged(this, 0, 0, 0));
        long refreshedNs = System.nanoTime();
        for (List<LogRecord> batch = next(); batch != null; batch = next()) {
            if (!batch.isEmpty()) {
                buffer.finish(batch, send(batch));
            }
            report();
            if (System.nanoTime() - refreshedNs >= REFRESH_PAUSE.toNanos()) {
                refresh();
                refreshedNs = System.nanoTime();
            }
        }
        report();
        onClosed.accept(this);
        try {
            Runtime.getRuntime().removeShutdownHook(atExit);
        } catch (IllegalStateException exiting) {
            // The hook has started, and finds no rows to wait for.
        }
    }

    private List<LogRecord> next() {
        try {
            return buffer.next();
        } catch (InterruptedException byListener) {
            return List.of();
        }
    }

    private LogSender.Result send(List<LogRecord> batch) {
        try {
            return sender.send(batch);
        } catch (RuntimeException | Error error) {
            // Such as a full heap. If the thread ended, flushes would wait forever.
            return LogSender.Result.failed(error.toString());
        }
    }

    private void refresh() {
        try {
            Optional<LogSetting> found = calls.call(LogSetting.request(view), REFRESH_PAUSE);
            found.ifPresent(current -> setting = current);
            isOn = found.isPresent();
        } catch (RuntimeException | Error error) {
            // The log requests fail for the same reason, and their rows are counted.
        }
    }

    private void report() {
        LogBuffer.Totals before = reported, now = reported = buffer.totals();
        if (!now.equals(before)) {
            listeners.emit(listener -> listener.onRowsLogged(
                    this,
                    now.written() - before.written(),
                    now.dropped() - before.dropped(),
                    now.skipped() - before.skipped()));
        }
        if (now.dropped() > warnedRows && System.nanoTime() - warnedNs >= WARNING_PAUSE_NS) {
            String why = counts().error().orElse("");
            Reloading.LOG.log(
                    Level.WARNING, "dropped " + (now.dropped() - warnedRows) + " logged rows of " + view + ": " + why);
            warnedRows = now.dropped();
            warnedNs = System.nanoTime();
        }
    }
}
