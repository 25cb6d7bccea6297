package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.zip.CRC32;

/**
 * A view's {@code logging}.
 *
 * @param samplePpm how many of a million requests are logged
 * @param predictions their types by name
 * @param keys the key columns that each entry needs
 */
record LogSetting(int samplePpm, Map<String, String> predictions, Set<String> keys) {
    private static final int MILLION = 1_000_000;
    private static final int ROWS_MAX = 4_096;

    /** Its result is empty if the view has no {@code logging}. */
    static Request<Optional<LogSetting>> request(String view) {
        return Request.get("v1/views/" + view, LogSetting::decode).inBackground();
    }

    /** The same function as in the nodes and the other clients: CRC-32, and then the finalizer of MurmurHash3. */
    boolean samples(byte[] requestId) {
        var crc = new CRC32();
        crc.update(requestId);
        int hash = (int) crc.getValue();
        hash = (hash ^ hash >>> 16) * 0x85ebca6b;
        hash = (hash ^ hash >>> 13) * 0xc2b2ae35;
        return Integer.remainderUnsigned(hash ^ hash >>> 16, MILLION) < samplePpm;
    }

    /** Throws IllegalArgumentException unless the entry fits this setting and the answer. */
    void check(LogEntry entry, Answer answer) {
        int rows = answer.rows(), logged = entry.rows(answer);
        if (entry.shown != null) {
            for (int row : entry.shown) {
                if (row < 0 || row >= rows) {
                    throw invalid("row " + row + " was shown, but the answer has " + rows + " rows");
                }
            }
        }
        if (logged > ROWS_MAX) {
            throw invalid(logged + " rows were shown; the limit is " + ROWS_MAX);
        }
        if (entry.firstPosition < 0 || entry.firstPosition > Integer.MAX_VALUE - logged) {
            throw invalid("position " + entry.firstPosition + " is out of range");
        }
        entry.others.forEach((name, values) -> checkPrediction(name, values.size(), rows));
        entry.floats.forEach((name, values) -> {
            checkPrediction(name, values.length, rows);
            if (!predictions.get(name).startsWith("Float")) {
                throw invalid("prediction " + name + " has type " + predictions.get(name) + "; pass a List");
            }
        });
        entry.keys.keySet().forEach(name -> checkKnown("additional key", name, keys));
        for (String name : keys) {
            if (!entry.keys.containsKey(name)) {
                throw invalid("the key " + name + " is missing; pass null if the request has none");
            }
        }
    }

    private void checkPrediction(String name, int values, int rows) {
        checkKnown("prediction", name, predictions.keySet());
        if (values != 1 && values != rows) {
            throw invalid("prediction %s has %d values; pass one for each of the answer's %d rows"
                    .formatted(name, values, rows));
        }
    }

    private static void checkKnown(String what, String name, Collection<String> known) {
        if (!known.contains(name)) {
            String names = known.isEmpty() ? "none" : String.join(", ", known);
            throw invalid("the view's `logging` has no " + what + " " + name + "; it has " + names);
        }
    }

    private static IllegalArgumentException invalid(String why) {
        return new IllegalArgumentException("cannot log the request: " + why);
    }

    private static Optional<LogSetting> decode(Response response) throws IOException {
        JsonNode body = Json.parseOrMissing(response.copyBody()), logging = body.path("logging");
        if (!body.path("features").isArray()) {
            throw new IOException("the response is not the description of a view");
        }
        if (!logging.isObject()) {
            return Optional.empty();
        }
        int samplePpm = (int) Math.round(logging.path("sample").asDouble() * MILLION);
        Set<String> keys = types(logging.path("keys")).keySet();
        return Optional.of(new LogSetting(samplePpm, types(logging.path("predictions")), keys));
    }

    private static Map<String, String> types(JsonNode columns) {
        Map<String, String> types = new LinkedHashMap<>();
        for (JsonNode column : columns) {
            types.put(column.path("name").asText(), column.path("type").asText());
        }
        return types;
    }
}
