package stoa.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;

/** Which rows of a view to read, up to 4,096, and how new they must be. Immutable: each method gives a new one. */
public final class Read {
    static final Pattern NAME = Pattern.compile("\\w[\\w.-]*/\\w[\\w.-]*@\\d+");

    private final String view;
    private final Map<String, List<Object>> keys;
    private final Map<String, List<Object>> inputs;
    private final Map<String, Object> options;
    final boolean isPartial;

    private Read(
            String view,
            Map<String, List<Object>> keys,
            Map<String, List<Object>> inputs,
            Map<String, Object> options,
            boolean isPartial) {
        this.view = view;
        this.keys = keys;
        this.inputs = inputs;
        this.options = options;
        this.isPartial = isPartial;
    }

    /** Such as {@code shop/rank@1}. */
    public static Read view(String name) {
        if (!NAME.matcher(name).matches()) {
            throw new IllegalArgumentException(name + " is not of the form PROJECT/VIEW@VERSION");
        }
        return new Read(name, Map.of(), Map.of(), Map.of(), false);
    }

    /**
     * A key column: a value for each row, or one for all. Integers, String, Boolean, byte[], LocalDate, Instant. A null
     * gives {@link Status#NOT_FOUND} for the feature groups that need this key. For a String, byte[] is UTF-8.
     */
    public Read keys(String column, List<?> values) {
        return new Read(
                view,
                with(
                        keys,
                        column,
                        values.stream().map(value -> Json.key(column, value)).toList()),
                inputs,
                options,
                isPartial);
    }

    public Read keys(String column, long... values) {
        return keys(column, Arrays.stream(values).boxed().toList());
    }

    public Read keys(String column, String... values) {
        return keys(column, Arrays.asList(values));
    }

    /** One key for all rows, which may be null. */
    public Read key(String column, Object value) {
        return keys(column, Collections.singletonList(value));
    }

    /**
     * A request input of the view's on-demand features: a value for each row, or one for all. Values are Number,
     * String, Boolean, byte[], LocalDate, Instant or null. The value of an array input is a Collection or an array.
     */
    public Read input(String name, List<?> values) {
        List<Object> encoded =
                values.stream().map(value -> Json.value(name, value)).toList();
        return new Read(view, keys, with(inputs, name, encoded), options, isPartial);
    }

    /** The answer has all that was acknowledged before the read. Else the nearest replica answers. */
    public Read linearizable() {
        return option("linearizable", true);
    }

    /** Values that may be further behind are {@link Status#STALE}. */
    public Read maxStaleness(Duration most) {
        return option("max_staleness_ms", most.toMillis());
    }

    /** Other replicas are asked for stale values, which are {@link Status#UNAVAILABLE} if none is new enough. */
    public Read refuseStale() {
        return option("refuse_stale", true);
    }

    /** The answer has the write that gave this {@code position}. */
    public Read atLeast(String position) {
        return option("at_least", Objects.requireNonNull(position, "position"));
    }

    /** Allows partial results: {@link Answer#fill} then treats {@link Status#UNAVAILABLE} values like missing ones. */
    public Read partial() {
        return new Read(view, keys, inputs, options, true);
    }

    int rows() {
        return keys.values().stream()
                .mapToInt(List::size)
                .filter(size -> size != 1)
                .findFirst()
                .orElse(1);
    }

    String name() {
        return view;
    }

    /** Whether the node may have to wait for a leader. */
    boolean mayWait() {
        return !options.isEmpty();
    }

    String path() {
        return "v1/views/" + view + "/read";
    }

    byte[] json() {
        Map<String, Object> body = with(options, "keys", keys);
        return Json.encode(inputs.isEmpty() ? body : with(body, "inputs", inputs));
    }

    private Read option(String name, Object value) {
        return new Read(view, keys, inputs, with(options, name, value), isPartial);
    }

    private static <V> Map<String, V> with(Map<String, V> old, String name, V value) {
        Map<String, V> all = new LinkedHashMap<>(old);
        all.put(name, value);
        return all;
    }
}
