package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class WriteTest extends MockFixture {
    private static final Write WRITE = Write.rows("shop/clicks@1", List.of(Map.of("id", 1), Map.of("id", 2)));
    private static final byte[] WRITTEN = MockNode.reply(200, "{\"applied\": 1, \"position\": \"p\"}".getBytes());

    @ParameterizedTest
    @ValueSource(
            strings = {
                "hangs up",
                "cut",
                "page",
                "proxy",
                "no verdict",
                "partial",
                "first error only",
                "partial on an older node"
            })
    void aWriteThatMayHaveHappenedIsNotSentAgain(String fault) throws Exception {
        MockNode first = node("a", () -> switch (fault) {
            case "hangs up" -> null;
            case "cut" -> "HTTP/1.1 200 OK\r\nContent-Length: x\r\n".getBytes();
            case "page" -> MockNode.reply(200, "<html>".getBytes());
            case "proxy" -> MockNode.reply(502, "<html>".getBytes());
            case "no verdict" -> MockNode.problem(503, "Overloaded", 1001, 0);
            case "partial" -> refusal(422, "may_have_written", true);
            case "first error only" -> refusal(422, "detail", "row 0, feature n: invalid");
            default -> refusal(422, "detail", "invalid; 3 other rows were written");
        });
        MockNode second = node("b", () -> WRITTEN);
        assertThrows(OutcomeUnknownException.class, () -> client().write(WRITE, LONG));
        assertEquals(List.of(1, 0), List.of(first.requests.size(), second.requests.size()));
    }

    @Test
    void anOlderNodeCanRejectOneRowOrTheCaller() throws Exception {
        node(
                "a",
                List.of(refusal(422, "detail", "invalid"), MockNode.problem(401, "Forbidden", 3010, 0))
                        .iterator()::next);
        StoaClient client = client();
        Write one = Write.delete("shop/clicks@1", List.of(Map.of("id", 1)));
        assertThrows(StoaException.Rejected.class, () -> client.write(one, LONG));
        assertThrows(StoaException.Rejected.class, () -> client.write(WRITE, LONG));
    }

    @Test
    void aWriteThatHadNoEffectGoesToAnotherNode() throws Exception {
        MockNode dead = node("a", () -> WRITTEN);
        MockNode busy = node("a", () -> refusal(503, "may_have_written", false)), far = node("b", () -> WRITTEN);
        dead.close();
        assertEquals("p", client().write(WRITE, LONG).position());
        assertEquals(List.of(1, 1), List.of(busy.requests.size(), far.requests.size()));
    }

    @Test
    void onlyOneOfTheRacingConnectionsSendsAWrite() throws Exception {
        var received = new AtomicInteger();
        for (int n = 0; n < 4; n++) {
            node("a", () -> {
                received.incrementAndGet();
                return WRITTEN;
            });
        }
        builder.patience(Duration.ofNanos(1)).hedgeBudget(3);
        StoaClient client = client();
        Stream.generate(() -> client.writeAsync(WRITE, LONG)).limit(50).toList().forEach(CompletableFuture::join);
        assertEquals(50, received.get());
    }

    @Test
    void theDeadlineAndClosingLeaveASentWriteUnknown() throws Exception {
        MockNode node = node("a", () -> new byte[0]);
        StoaClient client = client();
        assertThrows(StoaException.DeadlineExceeded.class, () -> client.write(WRITE, Duration.ZERO));
        var pending = client.writeAsync(WRITE, LONG);
        node.requests.take();
        assertThrows(OutcomeUnknownException.class, () -> client.write(WRITE, Duration.ofSeconds(2)));
        node.requests.take();
        client.close();
        assertInstanceOf(
                OutcomeUnknownException.class,
                assertThrows(CompletionException.class, pending::join).getCause());
        assertEquals(0, node.requests.size());
    }

    private static byte[] refusal(int status, String field, Object value) {
        return MockNode.reply(status, Json.encode(Map.of("number", status == 422 ? 3006 : 1001, field, value)));
    }
}
