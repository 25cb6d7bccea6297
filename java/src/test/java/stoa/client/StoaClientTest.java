package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.apache.arrow.memory.AllocationListener;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

class StoaClientTest extends MockFixture {
    @ParameterizedTest
    @ValueSource(strings = {"busy", "page", "stranger", "not http", "other rows"})
    void aFailedNodeIsReplacedWithinItsZoneAndThenAvoided(String fault) throws Exception {
        MockNode far = node("b", "well"), bad = node("a", fault), near = node("a", "well");
        StoaClient client = client();
        for (int n = 0; n < 4; n++) {
            readWell(client);
        }
        assertEquals(List.of(1, 4, 0), List.of(bad.requests.size(), near.requests.size(), far.requests.size()));
    }

    @ParameterizedTest
    @ValueSource(strings = {"silent", "stalled"})
    void anotherZoneOvertakesASilentNodeWhoseConnectionEnds(String fault) throws Exception {
        MockNode bad = node("a", fault);
        MockNode far = node("b", () -> {
            until(() -> !bad.requests.isEmpty());
            return well();
        });
        builder.patience(Duration.ofMillis(200));
        readWell(client());
        // The patience has passed, and 100 ms are kept for the response.
        assertTrue(deadlineMs(far.requests.take()) <= LONG.toMillis() - 200 - 100);
        bad.hangUps.acquire();
    }

    @ParameterizedTest
    @ValueSource(strings = {"silent", "stalled"})
    void theDeadlineEndsAllAttempts(String fault) throws Exception {
        node("a", fault);
        node("b", fault);
        assertThrows(StoaException.DeadlineExceeded.class, () -> client().read(READ, Duration.ofMillis(400)));
    }

    @Test
    void aNodeThatIsSilentForAQuarterOfTheDeadlineIsOvertakenAndThenAvoided() throws Exception {
        MockNode silent = node("a", "silent");
        node("b", "well");
        StoaClient client = client();
        client.read(READ, Duration.ofSeconds(16)).close();
        readWell(client);
        assertEquals(1, silent.requests.size());
    }

    @Test
    void theDeadlineCoversTheSupplierOfTokens() throws Exception {
        node("a", "well");
        var token = new CompletableFuture<String>();
        builder.token(token::join);
        assertThrows(StoaException.DeadlineExceeded.class, () -> client().read(READ, Duration.ofMillis(20)));
        token.complete("late");
    }

    @Test
    void eachReadHasANewTokenAndABadOneIsNotQuoted() throws Exception {
        MockNode node = node("a", "well");
        builder.token(List.of("one\n", "two", "top\nsecret").iterator()::next);
        StoaClient client = client();
        for (String token : List.of("one", "two")) {
            readWell(client);
            assertTrue(node.requests.take().contains("Authorization: Bearer " + token + "\r\n"));
        }
        var error = assertThrows(IllegalArgumentException.class, () -> client.read(READ, LONG));
        assertFalse(error.toString().contains("secret"));
    }

    @Test
    void aRejectionIsNotSentElsewhere() throws Exception {
        node("a", () -> MockNode.problem(422, "BadRequest", 3001, 0));
        node("b", "well");
        var error = assertThrows(StoaException.Rejected.class, () -> client().read(READ, LONG));
        assertEquals(Optional.of(new Problem(422, "BadRequest", 3001, "why", Duration.ZERO)), error.problem());
    }

    @ParameterizedTest
    @CsvSource({"1, 4", "90000, 2"})
    void allAreAskedOnceMoreIfThePauseFits(int pauseMs, int attempts) throws Exception {
        node("a", () -> MockNode.problem(429, "QuotaExceeded", 1011, pauseMs));
        node("b", "busy");
        var error = assertThrows(StoaException.Unavailable.class, () -> client().read(READ, LONG));
        assertEquals(attempts, error.getSuppressed().length);
    }

    @Test
    void answersThatLoseARaceAreFreed() throws Exception {
        for (int n = 0; n < 4; n++) {
            node("a", "well");
        }
        builder.patience(Duration.ofNanos(1));
        StoaClient client = client();
        for (int n = 0; n < 100; n++) {
            readWell(client);
        }
    }

    @Test
    void anAnswerThatIsCancelledWhileItIsDecodedIsFreed() throws Exception {
        MockNode node = node("a", "well");
        var read = new CompletableFuture<Future<Answer>>();
        var cancel = new AllocationListener() {
            @Override
            public void onAllocation(long size) {
                if (!node.requests.isEmpty()) {
                    read.join().cancel(true);
                }
            }
        };
        var watched = allocator.newChildAllocator("watched", cancel, 0, Long.MAX_VALUE);
        opened.push(watched);
        builder.allocator(watched);
        read.complete(client().readAsync(READ, LONG));
        assertThrows(CancellationException.class, read.join()::get);
    }

    @Test
    void anInterruptAndClosingEndReads() throws Exception {
        MockNode node = node("a", "stalled");
        StoaClient client = client();
        var read = client.readAsync(READ, LONG);
        node.requests.take();
        Thread.currentThread().interrupt();
        assertThrows(CancellationException.class, () -> client.read(READ, LONG));
        assertTrue(Thread.interrupted());
        client.close();
        assertTrue(read.isCancelled());
        assertThrows(IllegalStateException.class, () -> client.read(READ, LONG));
        node.hangUps.acquire();
    }

    private static int deadlineMs(String request) {
        return Integer.parseInt(request.split("Stoa-Deadline-Ms: ")[1].split("\r")[0]);
    }

    private MockNode node(String zone, String state) throws IOException {
        byte[] well = MockNode.reply(200, MockNode.arrow(0));
        byte[] reply = switch (state) {
            case "well" -> well;
            case "silent" -> new byte[0];
            case "stalled" -> Arrays.copyOf(well, well.length - 20);
            case "busy" -> MockNode.problem(503, "Overloaded", 1001, 0);
            case "page" -> MockNode.reply(200, "<html>".getBytes());
            case "stranger" -> MockNode.reply(404, "<html>".getBytes());
            case "not http" -> "hello\r\n\r\n".getBytes();
            case "other rows" -> MockNode.reply(200, MockNode.arrow(0, 0));
            default -> throw new IllegalArgumentException(state);
        };
        return node(zone, () -> reply);
    }
}
