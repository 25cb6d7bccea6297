package stoa.client;

import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import stoa.client.CallReport.Operation;

/** Rows to write to a feature group, or to delete from it. Immutable: the values are copied. */
public final class Write {
    /** A node closes the connection on a larger request, which could leave the outcome unknown. */
    static final int BODY_BYTES_MAX = 8 << 20;

    final String group;
    final Operation operation;
    final Request<Written> request;

    private Write(String group, Operation operation, int rows, Map<String, Object> body) {
        this(group, operation, rows, Json.encode(body));
    }

    Write(String group, Operation operation, int rows, byte[] json) {
        this.group = checkName(group);
        this.operation = operation;
        if (json.length > BODY_BYTES_MAX) {
            throw new IllegalArgumentException("the rows take more than 8 MiB as JSON; split them into several writes");
        }
        String action = operation == Operation.DELETE ? "delete" : "write";
        var kind = rows > 1 ? Request.Kind.WRITE_ROWS : Request.Kind.WRITE_ONE_ROW;
        request = new Request<>(kind, "v1/groups/" + group + "/" + action, json, Written::decode);
    }

    /**
     * Writes up to 16,384 rows with the same columns: the keys, the event time if the feature group has one, and any
     * features. Omitted features are unchanged, and null clears a value. The types are those of {@link Read#input}.
     *
     * @param group such as {@code shop/products@1}
     */
    public static Write rows(String group, List<? extends Map<String, ?>> rows) {
        return new Write(group, Operation.WRITE, rows.size(), Map.of("rows", convert(rows, Json::value)));
    }

    /**
     * Deletes up to 4,096 rows as of now. Each map holds the key columns of one row. If a row stays because it is dated in
     * the future, the call throws an {@link OutcomeUnknownException} whose problem has the code {@code Conflict}.
     */
    public static Write delete(String group, List<? extends Map<String, ?>> keys) {
        return new Write(group, Operation.DELETE, keys.size(), Map.of("rows", convert(keys, Json::key)));
    }

    /** Deletes rows as of an event time. Newer values are kept. */
    public static Write delete(String group, List<? extends Map<String, ?>> keys, Instant at) {
        return new Write(
                group, Operation.DELETE, keys.size(), Map.of("rows", convert(keys, Json::key), "at", at.toString()));
    }

    static String checkName(String group) {
        if (!Read.NAME.matcher(group).matches()) {
            throw new IllegalArgumentException(group + " is not of the form PROJECT/GROUP@VERSION");
        }
        return group;
    }

    static Map<String, Object> convert(Map<String, ?> row, BiFunction<String, Object, Object> cell) {
        Map<String, Object> converted = new LinkedHashMap<>();
        row.forEach((name, value) -> converted.put(name, cell.apply(name, value)));
        return converted;
    }

    private static List<?> convert(List<? extends Map<String, ?>> rows, BiFunction<String, Object, Object> cell) {
        return rows.stream().map(row -> convert(row, cell)).toList();
    }
}
