package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

class RowWriterTest extends MockFixture {
    /** Sends only when it must. */
    private static final BufferOptions LAZY =
            BufferOptions.defaults().linger(LONG).timeout(LONG);

    private final MockGroup group = new MockGroup();
    private final MockNode node;
    private final StoaClient client;

    RowWriterTest() throws IOException {
        node = mock(group);
        builder.node(node.url(), "a");
        client = client();
    }

    @Test
    void rowsAreSentWithoutAFlush() throws Exception {
        client.rowWriter(MockGroup.NAME).write(row(1, 1));
        until(() -> group.rows.size() == 1);
    }

    @Test
    void alternatingColumnsShareFewRequests() {
        try (RowWriter writer = open(LAZY)) {
            IntStream.range(0, 5_000).forEach(n -> writer.write(Map.of("id", n, "at", 1, n % 10 == 0 ? "m" : "n", n)));
        }
        assertEquals(5_000, group.rows.size());
        assertEquals(3, node.count("POST"));
    }

    @Test
    void theRowsAndDeletesOfEachKeyStayInOrderHoweverItIsSpelled() {
        group.traits = "";
        var random = new Random(1);
        Map<Integer, String> added = new HashMap<>(), sent = new HashMap<>();
        try (RowWriter writer = open(LAZY)) {
            for (int n = 0; n < 500; n++) {
                int id = random.nextInt(20), kind = random.nextInt(5);
                Object key = n % 17 == 0 ? "0" + id : n % 2 == 0 ? (Object) id : (Object) (long) id;
                if (kind == 0) {
                    writer.delete(List.of(Map.of("id", key)));
                } else {
                    writer.write(Map.of("id", key, kind < 3 ? "n" : "m", n));
                }
                added.merge(id, (kind == 0 ? "" : n) + ",", String::concat);
            }
        }
        for (JsonNode row : group.rows) {
            sent.merge(
                    row.path("id").asInt(),
                    row.path("n").asText() + row.path("m").asText() + ",",
                    String::concat);
        }
        assertEquals(added, sent);
        assertEquals(0, node.count("\"at\""));
    }

    @Test
    void aBadRowFailsAloneAndStopsTheWriterUntilItIsTaken() {
        RowWriter writer = open(LAZY);
        IntStream.range(0, 9).forEach(n -> writer.write(row(1, n == 3 ? "bad" : n)));
        writer.write(Map.of("id", 1, "at", 1, "n", 9, "m", 0));
        assertThrows(BufferedWriteException.class, writer::flush);
        assertThrows(BufferedWriteException.class, () -> writer.write(row(1, 10)));
        assertThrows(BufferedWriteException.class, writer::flush);
        List<FailedRows> failed = writer.takeFailed();
        assertEquals(
                List.of(List.of(row(1, "bad"))),
                failed.stream().map(FailedRows::rows).toList());
        assertFalse(failed.get(0).mayBeWritten());
        writer.write(row(1, 11));
        writer.close();
        assertEquals(List.of(0, 1, 2, 4, 5, 6, 7, 8, 9, 11), group.values("n"));
        assertThrows(IllegalStateException.class, () -> writer.write(row(1, 12)));
    }

    @Test
    void aRequestWithAnUnknownOutcomeIsResentOnlyByTheCaller() {
        RowWriter writer = open(LAZY);
        group.faults.add(() -> null);
        writer.write(row(1, 1));
        writer.write(Map.of("id", 1, "at", 1, "n", 2, "m", 0));
        assertThrows(BufferedWriteException.class, writer::flush);
        List<FailedRows> failed = writer.takeFailed();
        assertEquals(
                List.of(true, false),
                failed.stream().map(FailedRows::mayBeWritten).toList());
        assertEquals(1, node.count("POST"));
        writer.retry(failed);
        writer.close();
        assertEquals(List.of(1, 2), group.values("n"));
    }

    @Test
    void eventsThatWerePartlyWrittenAreNotSplitAndSentAgain() {
        group.traits = "event_time aggregate";
        group.faults.add(() -> MockGroup.refusal(422, "BadValue", true));
        RowWriter writer = open(LAZY);
        writer.write(row(1, 1));
        writer.write(row(2, 2));
        FailedRows failed = assertThrows(BufferedWriteException.class, writer::close)
                .failed()
                .get(0);
        assertEquals(List.of(2, true, 1L), List.of(failed.size(), failed.mayBeWritten(), node.count("POST")));
    }

    @Test
    void anEventThatIsTooOldFailsAloneAlthoughOtherPartitionsHaveWritten() {
        var tooOld = new Problem(409, "Conflict", 3011, "the event may be a duplicate", Duration.ZERO);
        Set<Integer> written = new HashSet<>();
        RowWriter writer = open(LAZY, (rows, deadline) -> {
            if (rows.contains(2)) {
                throw new OutcomeUnknownException(new IOException(tooOld.detail()), tooOld);
            }
            written.addAll(rows);
        });
        IntStream.range(0, 5).forEach(n -> writer.write(Map.of("n", n)));
        var failed = assertThrows(BufferedWriteException.class, writer::close).failed();
        assertEquals(
                List.of(List.of(Map.of("n", 2))),
                failed.stream().map(FailedRows::rows).toList());
        assertEquals(Set.of(0, 1, 3, 4), written);
    }

    @Test
    void eachRequestOfASplitBatchHasItsOwnTimeout() {
        var bad = new Problem(422, "BadValue", 3003, "why", Duration.ZERO);
        List<Integer> written = new ArrayList<>();
        RowWriter writer = open(LAZY.timeout(Duration.ofMillis(500)), (rows, deadline) -> {
            if (deadline.isNegative()) {
                throw new StoaException.Unavailable(null, List.of());
            }
            LockSupport.parkNanos(100_000_000);
            if (rows.stream().anyMatch(n -> n % 2 == 0)) {
                throw new StoaException.Unavailable(bad, List.of());
            }
            written.addAll(rows);
        });
        IntStream.range(0, 4).forEach(n -> writer.write(Map.of("n", n)));
        assertThrows(BufferedWriteException.class, writer::close);
        assertEquals(List.of(1, 3), written);
    }

    @Test
    void rowsThatAreRetriedAsSoonAsTheyFailStayInOrder() throws Exception {
        var retried = new CompletableFuture<Void>();
        builder.listener(new StoaListener() {
            @Override
            public void onRowsFailed(RowWriter writer, int rows) {
                if (!retried.isDone()) {
                    writer.retry(writer.takeFailed());
                    retried.complete(null);
                }
            }
        });
        CompletableFuture<byte[]> response = holdNextWrite();
        RowWriter writer = client().rowWriter(MockGroup.NAME, LAZY.linger(Duration.ZERO));
        writer.write(row(1, 1));
        until(() -> node.count("POST") == 1);
        writer.write(row(1, 2));
        response.complete(MockGroup.refusal(403, "Forbidden", false));
        retried.get();
        writer.close();
        assertEquals(List.of(1, 2), group.values("n"));
    }

    @Test
    void aListenerThatWouldWaitForItselfIsRefused() throws Exception {
        var owner = new AtomicReference<StoaClient>();
        var refused = new CopyOnWriteArrayList<IllegalStateException>();
        builder.listener(new StoaListener() {
            @Override
            public void onCall(CallReport call) {
                refused.add(assertThrows(
                        IllegalStateException.class, () -> owner.get().read(READ, LONG)));
            }

            @Override
            public void onRowsWritten(RowWriter writer, int rows) {
                refused.add(assertThrows(IllegalStateException.class, writer::flush));
                refused.add(assertThrows(IllegalStateException.class, owner.get()::close));
            }
        });
        owner.set(client());
        try (RowWriter writer = owner.get().rowWriter(MockGroup.NAME, LAZY)) {
            writer.write(row(1, 1));
        }
        until(() -> refused.size() == 3);
        assertEquals(List.of(1), group.values("n"));
    }

    @Test
    void anInterruptedThreadThatClosesTheClientLosesNoRows() {
        open(LAZY).write(row(1, 1));
        Thread.currentThread().interrupt();
        client.close();
        assertTrue(Thread.interrupted());
        assertEquals(List.of(1), group.values("n"));
    }

    @ParameterizedTest
    @CsvSource({"503, Overloaded, true", "429, QuotaExceeded, true", "429, MemoryFull, false", "403, Forbidden, false"})
    void onlyTemporaryRefusalsAreRetried(int status, String code, boolean isRetried) {
        group.traits = "event_time aggregate";
        IntStream.range(0, 5).forEach(n -> group.faults.add(() -> MockGroup.refusal(status, code, false)));
        RowWriter writer = open(LAZY);
        writer.write(row(1, 1));
        if (isRetried) {
            writer.close();
        } else {
            assertFalse(assertThrows(BufferedWriteException.class, writer::close)
                    .failed()
                    .get(0)
                    .mayBeWritten());
        }
        assertEquals(isRetried ? 1 : 0, group.rows.size());
    }

    @Test
    void anOutageFailsAllRowsAfterTheTimeoutButARateQuotaDoesNot() {
        var calls = new Delivery.Calls() {
            int throttled = 3;

            @Override
            public GroupDefinition describe(Duration deadline) {
                return new GroupDefinition(
                        Map.of(), Set.of(), Set.of("n", "m"), Set.of(), true, false, Instant.EPOCH, 0);
            }

            @Override
            public FutureRows write(Write write, Duration deadline) {
                var quota = new Problem(429, "QuotaExceeded", 1011, "why", Duration.ZERO);
                throw new StoaException.Unavailable(throttled-- > 0 ? quota : null, List.of());
            }
        };
        var options = LAZY.timeout(Duration.ofMillis(50));
        var writer = new RowWriter(MockGroup.NAME, options, calls, new Listeners(List.of()), closed -> {});
        writer.start();
        writer.write(Map.of("n", 1));
        writer.write(Map.of("m", 1));
        assertEquals(
                2,
                assertThrows(BufferedWriteException.class, writer::close)
                        .failed()
                        .size());
        assertEquals(-1, calls.throttled);
        assertEquals(0, writer.bufferedBytes());
    }

    @ParameterizedTest
    @ValueSource(ints = {-24, 24})
    void aDeleteHasTheLaterOfClusterTimeAndLocalTime(int leadHours) {
        group.clockLead = Duration.ofHours(leadHours);
        Duration expectedLead = Duration.ofHours(Math.max(leadHours, 0));
        Instant earliest = Instant.now().plus(expectedLead).minusMillis(1), latest;
        try (RowWriter writer = open(LAZY)) {
            writer.delete(List.of(Map.of("id", 1)));
            latest = Instant.now().plus(expectedLead).plusMillis(1);
        }
        String body = List.copyOf(node.requests).getLast().split("\r\n\r\n")[1];
        Instant at =
                Instant.parse(Json.parseOrMissing(body.getBytes()).path("at").asText());
        assertTrue(at.isAfter(earliest) && at.isBefore(latest), body);
    }

    @Test
    void failedRowsHaveTheBytesOfATextColumnAsText() {
        group.faults.add(() -> MockGroup.refusal(403, "Forbidden", false));
        RowWriter writer = open(LAZY);
        writer.write(Map.of("id", 1, "at", 1, "n", new byte[] {'a'}, "m", new byte[] {'a'}));
        assertThrows(BufferedWriteException.class, writer::flush);
        assertEquals(
                List.of(Map.of("id", 1, "at", 1, "n", "61", "m", "a")),
                writer.takeFailed().getFirst().rows());
    }

    @Test
    void aRetriedDeleteKeepsItsTime() {
        group.faults.add(() -> MockGroup.refusal(403, "Forbidden", false));
        RowWriter writer = open(LAZY);
        writer.delete(List.of(Map.of("id", 1)));
        assertThrows(BufferedWriteException.class, writer::flush);
        writer.retry(writer.takeFailed());
        writer.close();
        var bodies = node.requests.stream()
                .skip(1)
                .map(request -> request.split("\r\n\r\n")[1])
                .toList();
        assertTrue(bodies.get(0).startsWith("{\"at\":"), bodies.toString());
        assertEquals(bodies.get(0), bodies.get(1));
    }

    @Test
    void aFullBufferMakesCallersWait() throws Exception {
        CompletableFuture<byte[]> response = holdNextWrite();
        RowWriter writer = open(LAZY.maxBytes(1));
        writer.write(row(1, 1));
        assertFalse(writer.tryWrite(row(1, 2)));
        assertThrows(TimeoutException.class, () -> writer.flush(Duration.ofMillis(1)));
        Thread.currentThread().interrupt();
        assertThrows(CancellationException.class, () -> writer.write(row(1, 3)));
        assertTrue(Thread.interrupted());
        FutureTask<?> waiting = blocked(() -> writer.write(row(1, 4)));
        response.complete(MockGroup.WRITTEN);
        waiting.get();
        writer.close();
        assertEquals(List.of(4), group.values("n"));
    }

    @Test
    void aFlushDoesNotWaitForLaterRows() throws Exception {
        CompletableFuture<byte[]> first = holdNextWrite(), second = holdNextWrite();
        RowWriter writer = open(LAZY);
        writer.write(row(1, 1));
        FutureTask<?> flush = blocked(writer::flush);
        until(() -> node.count("POST") == 1);
        writer.write(row(1, 2));
        first.complete(MockGroup.WRITTEN);
        flush.get();
        assertTrue(writer.bufferedBytes() > 0);
        second.complete(MockGroup.WRITTEN);
    }

    @Test
    void aFlushFailsEvenIfAnotherThreadTakesTheFailedRows() throws Exception {
        group.faults.add(() -> MockGroup.refusal(422, "BadValue", false));
        CompletableFuture<byte[]> second = holdNextWrite();
        RowWriter writer = open(LAZY);
        writer.write(row(1, 1));
        writer.write(Map.of("id", 1, "at", 1, "m", 1));
        FutureTask<?> flush = blocked(writer::flush);
        until(() -> !writer.takeFailed().isEmpty());
        second.complete(MockGroup.WRITTEN);
        assertTrue(assertThrows(ExecutionException.class, flush::get).getCause() instanceof BufferedWriteException);
    }

    @Test
    void wrongColumnsAreRefusedAtOnceUnlessTheDefinitionHasChanged() {
        try (RowWriter writer = open(LAZY)) {
            Map<String, ?> wider = Map.of("id", 1, "at", 1, "added", 5);
            assertThrows(IllegalArgumentException.class, () -> writer.write(wider));
            assertThrows(IllegalArgumentException.class, () -> writer.write(Map.of("id", 1, "n", 1)));
            assertThrows(IllegalArgumentException.class, () -> writer.delete(List.of(Map.of("id", 1), row(1, 1))));
            group.features = List.of("added");
            writer.write(wider);
        }
        assertEquals(List.of(5), group.values("added"));
    }

    @Test
    void closingTheClientFlushesItsWritersAndReportsTheirFailures() {
        open(LAZY).write(row(1, "bad"));
        open(LAZY).write(row(1, 1));
        assertThrows(BufferedWriteException.class, client::close);
        assertEquals(List.of(1), group.values("n"));
        assertThrows(IllegalStateException.class, () -> open(LAZY));
    }

    @Test
    void threadsShareAWriterWithoutLosingOrReorderingRows() throws Exception {
        try (RowWriter writer = open(BufferOptions.defaults().timeout(LONG).maxBytes(20_000))) {
            var tasks = IntStream.range(0, 4)
                    .mapToObj(id ->
                            new FutureTask<>(() -> IntStream.range(0, 500).forEach(n -> writer.write(row(id, n))), id))
                    .toList();
            tasks.forEach(task -> new Thread(task).start());
            for (FutureTask<?> task : tasks) {
                task.get();
            }
        }
        int[] next = new int[4];
        group.rows.forEach(row ->
                assertEquals(next[row.path("id").asInt()]++, row.path("n").asInt()));
        assertEquals(2_000, group.rows.size());
    }

    private RowWriter open(BufferOptions options) {
        return client.rowWriter(MockGroup.NAME, options);
    }

    /** A writer of rows with the one column {@code n}. {@code node} gets the values and the deadline of each request. */
    private static RowWriter open(BufferOptions options, BiConsumer<List<Integer>, Duration> node) {
        var calls = new Delivery.Calls() {
            @Override
            public GroupDefinition describe(Duration deadline) {
                return new GroupDefinition(Map.of(), Set.of(), Set.of("n"), Set.of(), true, true, Instant.EPOCH, 0);
            }

            @Override
            public FutureRows write(Write write, Duration deadline) {
                List<JsonNode> values =
                        Json.parseOrMissing(write.request.body()).findValues("n");
                node.accept(values.stream().map(JsonNode::asInt).toList(), deadline);
                return FutureRows.NONE;
            }
        };
        var writer = new RowWriter(MockGroup.NAME, options, calls, new Listeners(List.of()), closed -> {});
        writer.start();
        return writer;
    }

    private CompletableFuture<byte[]> holdNextWrite() {
        var response = new CompletableFuture<byte[]>();
        group.faults.add(response::join);
        return response;
    }

    /** Returns once the step waits on its own thread. */
    private static FutureTask<?> blocked(Runnable step) throws InterruptedException {
        var task = new FutureTask<>(step, null);
        var thread = new Thread(task);
        thread.start();
        until(() -> thread.getState() == Thread.State.TIMED_WAITING);
        return task;
    }

    private static Map<String, Object> row(int id, Object n) {
        return Map.of("id", id, "at", 1, "n", n);
    }
}
