package stoa.client;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;

/** Writes the rows of python/tests/test_offline_java.py. Arguments: URL, feature group and event time. */
final class OfflineRows {
    public static void main(String[] arguments) {
        String group = arguments[1];
        Instant at = Instant.parse(arguments[2]);
        Duration timeout = Duration.ofSeconds(60);
        try (var client = StoaClient.builder().node(arguments[0], "a").build()) {
            client.write(Write.rows(group, List.of(row(1, at), row(2, at))), timeout);
            client.write(Write.delete(group, List.of(Map.of("id", 2L)), at.plusSeconds(2)), timeout);
            try (RowWriter writer = client.rowWriter(group)) {
                writer.write(row(3, at));
                writer.write(row(4, at));
                writer.delete(List.of(Map.of("id", 4L)), at.plusSeconds(2));
            }
        }
    }

    private static Map<String, ?> row(long id, Instant at) {
        return Map.of("id", id, "at", at, "n", 10 * id);
    }
}
