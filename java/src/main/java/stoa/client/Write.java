package stoa.client;

import java.time.Instant;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;

/** Rows to write to a feature group, or to delete from it. Immutable: the values are copied. */
public final class Write {
    /** A node closes the connection on a larger request, which could leave the outcome unknown. */
    private static final int BODY_BYTES_MAX = 8 << 20;

    final Request<Written> request;

    private Write(String group, String action, int rows, Map<String, Object> body) {
        if (!Read.NAME.matcher(group).matches()) {
            throw new IllegalArgumentException(group + " is not of the form PROJECT/GROUP@VERSION");
        }
        byte[] json = Json.encode(body);
        if (json.length > BODY_BYTES_MAX) {
            throw new IllegalArgumentException("the rows take more than 8 MiB as JSON; split them into several writes");
        }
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
        return new Write(group, "write", rows.size(), Map.of("rows", convert(rows, Json::value)));
    }

    /** Deletes up to 4,096 rows as of now. Each map holds the key columns of one row. */
    public static Write delete(String group, List<? extends Map<String, ?>> keys) {
        return new Write(group, "delete", keys.size(), Map.of("rows", convert(keys, Json::key)));
    }

    /** Deletes rows as of an event time. Newer values are kept. */
    public static Write delete(String group, List<? extends Map<String, ?>> keys, Instant at) {
        return new Write(group, "delete", keys.size(), Map.of("rows", convert(keys, Json::key), "at", at.toString()));
    }

    private static List<Object> convert(List<? extends Map<String, ?>> rows, BiFunction<String, Object, Object> cell) {
        List<Object> all = new ArrayList<>(rows.size());
        for (Map<String, ?> row : rows) {
            Map<String, Object> converted = new LinkedHashMap<>();
            row.forEach((name, value) -> converted.put(name, cell.apply(name, value)));
            all.add(converted);
        }
        return all;
    }
}
