package stoa.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.stream.IntStream;

/** Logs the requests of python/tests/test_logging_clients.py, and prints the counts. Arguments: URL and view. */
final class LoggedRequests {
    public static void main(String[] arguments) {
        Read read = Read.view(arguments[1])
                .keys("item", Arrays.asList(1, 2, 3, 4, null, 2, 1, 4, 3, 1))
                .key("land", "de".getBytes())
                .input("budget", IntStream.range(0, 10).mapToObj(n -> n / 3.0).toList())
                .input("basket", List.of(List.of(1, 2)));
        try (var client = StoaClient.builder().node(arguments[0], "a").build();
                FeatureLogger logger = client.logger(arguments[1])) {
            try (Answer answer = client.read(read.linearizable(), Duration.ofSeconds(60))) {
                logger.log(answer, entry("java/all").key("buyer", 9));
                logger.log(answer, entry("java/shown").key("buyer", null).shown(9, 3, 1, 1, 4, 2, 0, 8, 5));
            }
            System.out.println(logger.flush());
        }
    }

    private static LogEntry entry(String requestId) {
        return LogEntry.of(requestId)
                .model("m@3")
                .prediction(
                        "score",
                        IntStream.range(0, 10).mapToDouble(n -> n / 7.0).toArray())
                .prediction("share", new float[] {0.1f})
                .prediction(
                        "label",
                        IntStream.range(0, 10)
                                .mapToObj(n -> ("l" + n).getBytes())
                                .toList());
    }
}
