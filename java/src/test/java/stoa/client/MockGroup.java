package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;

/** A feature group with the key {@code id} and the features {@code n} and {@code m}. It rejects the value "bad". */
final class MockGroup implements MockNode.Handler {
    static final String NAME = "shop/clicks@1";
    static final byte[] WRITTEN = MockNode.reply(200, "{\"applied\": 1, \"position\": \"p\"}".getBytes());

    /** The rows and deleted keys of the writes that were accepted, in order. */
    final List<JsonNode> rows = new CopyOnWriteArrayList<>();
    /** Each replaces the response to one write, which is not recorded in {@link #rows}. */
    final Queue<Callable<byte[]>> faults = new ConcurrentLinkedQueue<>();
    /** Any of {@code event_time} and {@code aggregate}. */
    volatile String traits = "event_time";

    /** How far cluster time is ahead of the local clock. */
    volatile Duration clockLead = Duration.ZERO;

    volatile List<String> features = List.of("n", "m");

    @Override
    public byte[] reply(String request) throws Exception {
        if (request.startsWith("GET")) {
            return describe();
        }
        Callable<byte[]> fault = faults.poll();
        if (fault != null) {
            return fault.call();
        }
        if (request.contains("\"bad\"")) {
            return refusal(422, "BadValue", false);
        }
        List<JsonNode> all = new ArrayList<>();
        Json.parseOrMissing(request.split("\r\n\r\n")[1].getBytes())
                .path("rows")
                .forEach(all::add);
        rows.addAll(all);
        return WRITTEN;
    }

    List<Integer> values(String column) {
        return rows.stream().map(row -> row.path(column).asInt()).toList();
    }

    static byte[] refusal(int status, String code, boolean mayHaveWritten) {
        return MockNode.reply(
                status, Json.encode(Map.of("code", code, "number", 1, "may_have_written", mayHaveWritten)));
    }

    private byte[] describe() {
        List<Object> described = new ArrayList<>();
        features.forEach(name -> described.add(Map.of("name", name, "type", name.equals("m") ? "String" : "Binary")));
        if (traits.contains("aggregate")) {
            described.add(Map.of("name", "seen", "aggregate", Map.of()));
        }
        Map<String, Object> body = new HashMap<>(Map.of("features", described));
        body.put("keys", List.of(Map.of("name", "id", "type", "Int64")));
        body.put("event_time", traits.contains("event_time") ? "at" : null);
        long timeUs = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now().plus(clockLead));
        return new String(MockNode.reply(200, Json.encode(body)))
                .replaceFirst("\r\n", "\r\nStoa-Cluster-Time-Us: " + timeUs + "\r\n")
                .getBytes();
    }
}
