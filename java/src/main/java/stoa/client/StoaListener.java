package stoa.client;

/**
 * Receives a client's metrics. {@code stoa.client.micrometer.MicrometerListener} passes them to Micrometer.
 *
 * <p>Methods run concurrently, mostly on the I/O threads, so they must not block. A call that would wait for its own
 * thread, such as {@link StoaClient#read} or {@link RowWriter#flush}, throws {@link IllegalStateException}. What they
 * throw is logged once, and otherwise ignored.
 */
public interface StoaListener {
    /** A read, write or delete has ended. That includes each request of a {@link RowWriter}. */
    default void onCall(CallReport call) {}

    /** Keep the writer until it is closed to observe {@link RowWriter#bufferedBytes}. */
    default void onWriterOpened(RowWriter writer) {}

    /** The writer is closed, and its buffer is empty. */
    default void onWriterClosed(RowWriter writer) {}

    /** Buffered rows or deletes have become durable. */
    default void onRowsWritten(RowWriter writer, int rows) {}

    /** The writer has given up on buffered rows or deletes. */
    default void onRowsFailed(RowWriter writer, int rows) {}

    /** The rows of a logger that have become durable, or were dropped or skipped, since its last report. */
    default void onRowsLogged(FeatureLogger logger, long written, long dropped, long skipped) {}
}
