package stoa.client;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** What a caller logs besides the answer of a read. Immutable: each method gives a new one, and copies the values. */
public final class LogEntry {
    private static final int ID_BYTES_MAX = 1_024;
    private static final int ROWS_MAX = 4_096;

    final String requestId;
    final byte[] idBytes;
    // These are only set on a new copy.
    String model;
    Map<String, double[]> floats = Map.of();
    Map<String, List<Object>> others = Map.of();
    Map<String, Object> keys = Map.of();
    /** Null for all rows. */
    int[] shown;

    int firstPosition;

    private LogEntry(String requestId, byte[] idBytes) {
        this.requestId = requestId;
        this.idBytes = idBytes;
    }

    /** A request with this ID, of 1 to 1,024 bytes in UTF-8. Outcomes are joined to the log by it. */
    public static LogEntry of(String requestId) {
        byte[] bytes = requestId.getBytes(StandardCharsets.UTF_8);
        if (bytes.length == 0 || bytes.length > ID_BYTES_MAX) {
            throw new IllegalArgumentException(
                    "the request ID has " + bytes.length + " bytes; it must have 1 to " + ID_BYTES_MAX);
        }
        return new LogEntry(requestId, bytes);
    }

    /** Names the model that made the predictions. */
    public LogEntry model(String model) {
        LogEntry next = copy();
        next.model = model;
        return next;
    }

    /** A Float64 or Float32 prediction: one value for each row of the answer, or one for all. Null unless it is set. */
    public LogEntry prediction(String name, double... values) {
        return withFloats(name, values.clone());
    }

    public LogEntry prediction(String name, float[] values) {
        double[] widened = new double[values.length];
        Arrays.setAll(widened, at -> values[at]);
        return withFloats(name, widened);
    }

    /** A prediction of any type, with values as for {@link Read#input}. A node validates them later. */
    public LogEntry prediction(String name, List<?> values) {
        LogEntry next = copy();
        next.others = with(
                others,
                name,
                values.stream().map(value -> Json.value(name, value)).toList());
        next.floats = without(floats, name);
        return next;
    }

    /**
     * A key column of the {@code entities} in the view's {@code logging}. Each is required, because an erasure finds the
     * rows by it. Pass null if the request has no such key, as for a guest.
     */
    public LogEntry key(String column, Object value) {
        LogEntry next = copy();
        next.keys = with(keys, column, Json.key(column, value));
        return next;
    }

    /** Logs only these rows of the answer, with positions in this order. */
    public LogEntry shown(int... rows) {
        LogEntry next = copy();
        next.shown = rows.clone();
        return next;
    }

    /** Numbers the rows from this position instead of 0, for a request that takes several reads. */
    public LogEntry startingAt(int firstPosition) {
        LogEntry next = copy();
        next.firstPosition = firstPosition;
        return next;
    }

    /** The number of rows that it logs. */
    int rows(Answer answer) {
        return shown == null ? answer.rows() : shown.length;
    }

    /** Throws IllegalArgumentException unless it fits the answer. */
    void check(Answer answer) {
        int rows = answer.rows(), logged = rows(answer);
        if (shown != null) {
            for (int row : shown) {
                if (row < 0 || row >= rows) {
                    throw invalid("row " + row + " was shown, but the answer has " + rows + " rows");
                }
            }
        }
        if (logged > ROWS_MAX) {
            throw invalid(logged + " rows were shown; the limit is " + ROWS_MAX);
        }
        if (firstPosition < 0 || firstPosition > Integer.MAX_VALUE - logged) {
            throw invalid("position " + firstPosition + " is out of range");
        }
        others.forEach((name, values) -> checkCount(name, values.size(), rows));
        floats.forEach((name, values) -> checkCount(name, values.length, rows));
    }

    private static void checkCount(String name, int values, int rows) {
        if (values != 1 && values != rows) {
            throw invalid("prediction %s has %d values; pass one for each of the answer's %d rows"
                    .formatted(name, values, rows));
        }
    }

    private static IllegalArgumentException invalid(String why) {
        return new IllegalArgumentException("cannot log the request: " + why);
    }

    private LogEntry withFloats(String name, double[] values) {
        LogEntry next = copy();
        next.floats = with(floats, name, values);
        next.others = without(others, name);
        return next;
    }

    private LogEntry copy() {
        LogEntry next = new LogEntry(requestId, idBytes);
        next.model = model;
        next.floats = floats;
        next.others = others;
        next.keys = keys;
        next.shown = shown;
        next.firstPosition = firstPosition;
        return next;
    }

    private static <V> Map<String, V> with(Map<String, V> old, String name, V value) {
        Map<String, V> all = new LinkedHashMap<>(old);
        all.put(name, value);
        return all;
    }

    private static <V> Map<String, V> without(Map<String, V> old, String name) {
        if (!old.containsKey(name)) {
            return old;
        }
        Map<String, V> rest = new LinkedHashMap<>(old);
        rest.remove(name);
        return rest;
    }
}
