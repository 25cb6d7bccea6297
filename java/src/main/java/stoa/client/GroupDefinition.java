package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/**
 * What a {@link RowWriter} needs to know about its feature group.
 *
 * @param keyTypes by the name of the key column
 * @param required the key columns and the event time
 * @param columns those and the features
 * @param textColumns those that read bytes as UTF-8
 * @param clusterTime when the node responded, or 1970 if it did not say
 * @param receivedNs the value of {@link System#nanoTime} after that
 */
record GroupDefinition(
        Map<String, String> keyTypes,
        Set<String> required,
        Set<String> columns,
        Set<String> textColumns,
        boolean hasEventTime,
        boolean hasAggregates,
        Instant clusterTime,
        long receivedNs) {

    private static final Set<String> TEXT_TYPES = Set.of("String", "Json", "Array<String>");

    static Request<GroupDefinition> request(String group) {
        return Request.get("v1/groups/" + group, GroupDefinition::decode);
    }

    /** Cluster time at a value of {@link System#nanoTime}. It is early by up to the time that the response took. */
    Instant clusterTimeAt(long nanoTime) {
        return clusterTime.plusNanos(nanoTime - receivedNs);
    }

    /** Why a row cannot have these columns. */
    Optional<String> mismatch(RowBatch.Header header, Set<String> given) {
        if (header.isDelete() && hasAggregates) {
            return Optional.of("aggregated events cannot be deleted; use `stoa forget` to erase a key");
        }
        Set<String> needed = header.isDelete() ? keyTypes.keySet() : required;
        Set<String> allowed = header.isDelete() ? needed : columns;
        for (String column : given) {
            if (!allowed.contains(column)) {
                return Optional.of("unexpected column " + column + "; available: " + allowed);
            }
        }
        return given.containsAll(needed) ? Optional.empty() : Optional.of("a row needs the columns " + needed);
    }

    /**
     * A hash that is equal for all rows with the same key, or null if there is none: a node also accepts an integer as
     * a string. Columns of other types have many spellings, and are left out.
     */
    Integer keyHash(Map<String, Object> row) {
        List<Object> parts = new ArrayList<>(keyTypes.size());
        for (var column : keyTypes.entrySet()) {
            Object value = row.get(column.getKey());
            if (column.getValue().startsWith("Int")) {
                if (!Json.isInteger(value)) {
                    return null;
                }
                parts.add(((Number) value).longValue());
            } else if (column.getValue().equals("String")) {
                if (!(value instanceof String)) {
                    return null;
                }
                parts.add(value);
            }
        }
        return parts.hashCode();
    }

    private static GroupDefinition decode(Response response) throws IOException {
        long receivedNs = System.nanoTime();
        JsonNode body = Json.parseOrMissing(response.copyBody());
        if (body.path("keys").isEmpty() || !body.path("features").isArray()) {
            throw new IOException("the response is not the description of a feature group");
        }
        Map<String, String> keyTypes = new LinkedHashMap<>();
        for (JsonNode key : body.path("keys")) {
            keyTypes.put(key.path("name").asText(), key.path("type").asText());
        }
        Set<String> required = new LinkedHashSet<>(keyTypes.keySet());
        if (body.hasNonNull("event_time")) {
            required.add(body.path("event_time").asText());
        }
        Set<String> columns = new LinkedHashSet<>(required);
        boolean hasAggregates = false;
        for (JsonNode feature : body.path("features")) {
            columns.add(feature.path("name").asText());
            hasAggregates |= feature.hasNonNull("aggregate");
        }
        Set<String> textColumns = new LinkedHashSet<>();
        for (JsonNode list : List.of(body.path("keys"), body.path("features"))) {
            for (JsonNode column : list) {
                if (TEXT_TYPES.contains(column.path("type").asText())) {
                    textColumns.add(column.path("name").asText());
                }
            }
        }
        boolean hasEventTime = body.hasNonNull("event_time");
        Instant clusterTime = Instant.EPOCH.plus(response.clusterTimeUs(), ChronoUnit.MICROS);
        return new GroupDefinition(
                keyTypes, required, columns, textColumns, hasEventTime, hasAggregates, clusterTime, receivedNs);
    }
}
