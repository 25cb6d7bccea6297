package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import stoa.client.micrometer.MicrometerListener;

class FeatureLoggerTest extends MockFixture {
    private static final String VIEW = "shop/rank@1", LOG = "POST /v1/views/shop/rank@1/log";
    private static final LogEntry ENTRY = LogEntry.of("r").key("customer", null);
    private static final String SETTING = """
            {"features": [], "logging": {"sample": %s, "keys": [{"name": "customer", "type": "Int64"}],
             "predictions": [{"name": "score", "type": "Float64"}, {"name": "label", "type": "String"}]}}""";

    private volatile String description = SETTING.formatted(1);
    private volatile MockNode.Handler onLog = FeatureLoggerTest::accept;

    @Test
    void theSampleIsThatOfTheNodes() throws IOException {
        for (String line : Files.readAllLines(Path.of("src/test/resources/log-sample.tsv"))) {
            byte[] id = line.split("\t")[0].getBytes(StandardCharsets.UTF_8);
            int leftOutTo = Integer.parseInt(line.split("\t")[1]);
            assertFalse(new LogSetting(leftOutTo, Map.of(), Set.of()).samples(id), line);
            assertTrue(new LogSetting(leftOutTo + 1, Map.of(), Set.of()).samples(id), line);
        }
    }

    @Test
    void mistakesThrowEvenOutsideTheSample() throws IOException {
        description = SETTING.formatted(0);
        serve("a");
        StoaClient client = client();
        FeatureLogger logger = client.logger(VIEW);
        Answer answer = read(client);
        Map.of(
                        ENTRY.prediction("score", 1, 2), "has 2 values",
                        ENTRY.shown(1), "row 1 was shown",
                        ENTRY.startingAt(-1), "position -1")
                .forEach((entry, message) -> assertTrue(
                        assertThrows(IllegalArgumentException.class, () -> logger.log(answer, entry))
                                .getMessage()
                                .contains(message),
                        message));
        assertThrows(
                IllegalArgumentException.class,
                () -> client.logger("shop/other@1").log(answer, ENTRY));
        assertFalse(logger.log(answer, ENTRY));
        assertEquals(new LogCounts(0, 0, 1, Optional.empty()), logger.flush());
        answer.close();
        assertThrows(IllegalStateException.class, () -> logger.log(answer, ENTRY));
        description = "{\"features\": []}";
        assertThrows(IllegalArgumentException.class, () -> client.logger(VIEW));
    }

    @Test
    void aMismatchWithTheSettingDropsTheRowsAndAnUndeclaredKeyDoesNot() throws IOException {
        serve("a");
        StoaClient client = client();
        FeatureLogger logger = client.logger(VIEW);
        Answer answer = read(client);
        Map.of(
                        LogEntry.of("r"), "the key customer is missing",
                        ENTRY.prediction("scor", 1), "no prediction scor; it has score, label",
                        ENTRY.prediction("label", 1), "has type String")
                .forEach((entry, message) -> {
                    assertFalse(logger.log(answer, entry));
                    assertTrue(logger.counts().error().orElseThrow().contains(message), message);
                });
        assertTrue(logger.log(answer, ENTRY.key("buyer", 1)));
        LogCounts counts = logger.flush();
        assertEquals(new LogCounts(1, 3, 0, counts.error()), counts);
    }

    @Test
    void aStalledNodeCostsRowsButBlocksNoThread() throws IOException {
        var resume = new CountDownLatch(1);
        onLog = request -> {
            resume.await();
            return accept(request);
        };
        serve("a");
        var registry = new SimpleMeterRegistry();
        StoaClient client = client(builder.listener(new MicrometerListener(registry)));
        FeatureLogger logger = client.logger(VIEW, LogOptions.defaults().maxBytes(10_000));
        Answer answer = read(client);
        long buffered = IntStream.range(0, 1_000)
                .parallel()
                .filter(n -> logger.log(answer, ENTRY))
                .count();
        assertTrue(buffered > 0 && buffered < 20);
        resume.countDown();
        var full = Optional.of("the buffer of 10000 bytes is full");
        assertEquals(new LogCounts(buffered, 1_000 - buffered, 0, full), logger.flush());
        assertTrue(logger.log(answer, ENTRY));
        client.close();
        assertEquals(
                buffered + 1,
                registry.get("stoa.client.log.rows")
                        .tag("outcome", "written")
                        .counter()
                        .count());
        assertEquals(
                1_000 - buffered,
                registry.get("stoa.client.log.rows")
                        .tag("outcome", "dropped")
                        .counter()
                        .count());
        assertFalse(logger.log(answer, ENTRY));
    }

    @Test
    void aRefusedRequestIsRepeatedAndLeavesTheReadsInTheirZone() throws IOException {
        var refusals = new AtomicInteger(5);
        onLog = request -> refusals.getAndDecrement() > 0 ? refusal() : accept(request);
        MockNode near = serve("a"), far = serve("b");
        StoaClient client = client();
        FeatureLogger logger = client.logger(VIEW);
        logger.log(read(client), ENTRY);
        assertEquals(new LogCounts(1, 0, 0, Optional.empty()), logger.flush());
        assertEquals(6, near.count(LOG) + far.count(LOG));
        read(client);
        assertEquals(0, far.count("/read"));
    }

    @Test
    void aRequestWithAnUnknownOutcomeIsNotRepeated() throws IOException {
        onLog = request -> null;
        MockNode node = serve("a");
        StoaClient client = client();
        FeatureLogger logger = client.logger(VIEW);
        logger.log(read(client), ENTRY);
        assertEquals(1, logger.flush().dropped());
        assertEquals(1, node.count(LOG));
    }

    @Test
    void rowsThatAreRefusedUntilTheTimeoutAreDroppedWithTheReason() throws IOException {
        serve("a");
        StoaClient client = client();
        Answer answer = read(client);
        FeatureLogger logger = client.logger(VIEW, LogOptions.defaults().timeout(Duration.ofSeconds(1)));
        onLog = request -> refusal();
        logger.log(answer, ENTRY);
        LogCounts counts = logger.flush();
        assertEquals(new LogCounts(0, 1, 0, counts.error()), counts);
        assertTrue(counts.error().isPresent());
    }

    @Test
    void itFollowsTheSetting() throws Exception {
        serve("a");
        StoaClient client = client();
        FeatureLogger logger = client.logger(VIEW);
        assertTrue(logger.samples("r"));
        description = "{\"features\": []}";
        until(() -> !logger.samples("r"));
        assertFalse(logger.log(read(client), ENTRY));
        assertEquals(new LogCounts(0, 0, 1, Optional.empty()), logger.flush());
    }

    private MockNode serve(String zone) throws IOException {
        byte[] answer = new String(well(), StandardCharsets.ISO_8859_1)
                .replace("Connection:", "Stoa-Read-Time-Us: 1800000000000000\r\nConnection:")
                .getBytes(StandardCharsets.ISO_8859_1);
        MockNode node = mock(request -> request.startsWith("GET")
                ? MockNode.reply(200, description.getBytes())
                : request.startsWith(LOG) ? onLog.reply(request) : answer);
        builder.node(node.url(), zone);
        return node;
    }

    private Answer read(StoaClient client) {
        Answer answer = client.read(READ, LONG);
        opened.push(answer);
        return answer;
    }

    /** Each entry has one row. */
    private static byte[] accept(String request) {
        int entries = request.split("\"request_id\"").length - 1;
        return MockNode.reply(
                200, "{\"logged\": %d, \"skipped\": 0}".formatted(entries).getBytes());
    }

    private static byte[] refusal() {
        String json = "{\"code\": \"NotReady\", \"number\": 1001, \"detail\": \"behind\", \"may_have_written\": false}";
        return MockNode.reply(503, json.getBytes());
    }
}
