package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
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

    /** Why the entry cannot be logged under this setting, or null. Keys that the setting lacks are ignored. */
    String mismatch(LogEntry entry) {
        for (String name : entry.others.keySet()) {
            if (!predictions.containsKey(name)) {
                return unknown(name);
            }
        }
        for (String name : entry.floats.keySet()) {
            String type = predictions.get(name);
            if (type == null || !type.startsWith("Float")) {
                return type == null ? unknown(name) : "prediction " + name + " has type " + type + "; pass a List";
            }
        }
        for (String name : keys) {
            if (!entry.keys.containsKey(name)) {
                return "the key " + name + " is missing; pass null if the request has none";
            }
        }
        return null;
    }

    private String unknown(String prediction) {
        String names = predictions.isEmpty() ? "none" : String.join(", ", predictions.keySet());
        return "the view's `logging` has no prediction " + prediction + "; it has " + names;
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
