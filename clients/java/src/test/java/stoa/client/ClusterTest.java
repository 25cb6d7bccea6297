package stoa.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.math.BigDecimal;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import javax.net.ssl.SSLContext;
import org.apache.arrow.memory.RootAllocator;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Against three real nodes with TLS. */
@EnabledIfEnvironmentVariable(
        named = "STOA_TEST_URLS",
        matches = ".+",
        disabledReason = "tests/http/test_java.py runs it")
@TestMethodOrder(MethodOrderer.OrderAnnotation.class)
class ClusterTest {
    private static final Duration LONG = Duration.ofSeconds(60);
    private static final Instant MOMENT = Instant.parse("2026-03-01T17:05:00.000007Z");
    private static final LocalDate DAY = LocalDate.of(1969, 12, 31);
    /** No row, a full one, and one of nulls. */
    private static final Read READ = Read.view("lab/both@1").keys("land", "de").keys("id", 3, 1, 2);

    @AutoClose
    private final RootAllocator allocator = new RootAllocator();

    @Test
    void onDemandFeaturesUseTheInputs() throws Exception {
        Read read = Read.view("lab/taxed@1")
                .keys("land", "de", "fr")
                .input("v", List.of(new float[] {1, 2}))
                .input("at", List.of(MOMENT, MOMENT));
        try (var client = withKey();
                Answer answer = client.read(read.linearizable(), LONG)) {
            assertEquals(19.0 + 5 + 17, answer.column("sum").get(0));
            assertEquals(Status.NULL, answer.column("sum").status(1));
        }
    }

    @Test
    void everyTypeComesBackWithItsStatus() throws Exception {
        Object[] values = {
            true,
            (byte) -128,
            (short) 300,
            0,
            (1L << 53) + 1,
            Float.NEGATIVE_INFINITY,
            0.1 + 0.2,
            new BigDecimal("-19.90"),
            DAY,
            MOMENT,
            "<b>\"Größe\"\n",
            new byte[] {0, -1},
            "{\"a\": [1]}",
            List.of("", "ä"),
            List.of(true, false, true),
            List.of(LocalDate.of(2026, 12, 24)),
            new float[] {0.5f, -2},
            (byte) 19
        };
        try (var client = withKey();
                Answer answer = client.read(READ.linearizable(), LONG)) {
            assertArrayEquals(
                    values,
                    answer.columns().stream().map(column -> column.get(1)).toArray());
            for (Column column : answer.columns().subList(0, values.length - 1)) {
                assertEquals(
                        List.of(Status.NOT_FOUND, Status.PRESENT, Status.NULL),
                        List.of(column.status(0), column.status(1), column.status(2)));
                assertNull(column.get(0));
                assertNull(column.get(2));
                assertEquals(Optional.of(MOMENT), column.eventTime(1));
                assertTrue(column.age(1).isPresent());
            }
            assertEquals(0.1 + 0.2, answer.column("ratio").getDouble(1, 0));
            assertEquals("lab/lands@1", answer.column("tax").group());
            assertEquals(Status.PRESENT, answer.column("tax").status(0));
        }
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 1, 4096})
    void aCertificateReadsAnyNumberOfRows(int rows) throws Exception {
        Read read =
                READ.keys("id", Collections.nCopies(rows, 1)).maxStaleness(LONG).refuseStale();
        try (var client = cluster().tls(identity("client-app")).build();
                Answer answer = client.readAsync(read, LONG).get()) {
            assertEquals(rows, answer.rows());
            assertTrue(answer.isComplete());
        }
    }

    @Test
    void keysOfEveryKindFindTheRowThatWasWritten() throws Exception {
        Read read = Read.view("lab/by_all@1")
                .keys("text", "\"ä\\😀")
                .keys("flag", List.of(true))
                .keys("day", List.of(DAY))
                .keys("seen", List.of(MOMENT))
                .keys("blob", List.of(new byte[] {0, -1}))
                .keys("big", (1L << 53) + 1)
                .atLeast(given("POSITION"));
        try (var client = withKey();
                Answer answer = client.read(read, LONG)) {
            assertEquals(7, answer.column("n").getLong(0, -1));
        }
    }

    @Test
    void wrongNamesKeysAndCallersAreRejected() throws Exception {
        try (var client = withKey();
                var nobody = cluster().build()) {
            assertEquals(
                    "NotFound",
                    rejection(client, Read.view("lab/none@1").keys("id", 1)).code());
            assertEquals("BadKey", rejection(client, READ.keys("id", "one")).code());
            assertEquals(401, rejection(nobody, READ).status());
        }
    }

    @Test
    void aNodeOfAnotherAuthorityIsNotTrusted() throws Exception {
        assertUntrusted(cluster().tls(Pem.context(file("stranger.pem"))), "PKIX");
    }

    @Test
    void aTrustedCertificateWithoutTheNameOfNodesIsNotTrusted() throws Exception {
        try (var mock =
                new MockNode(identity("stranger").getServerSocketFactory(), () -> MockNode.reply(500, new byte[0]))) {
            var builder = StoaClient.builder().node(mock.url().replace("http", "https"), "a");
            assertUntrusted(builder.tls(Pem.context(file("stranger.pem"))), "is not valid for node.stoa.internal");
        }
    }

    @Test
    @Order(Integer.MAX_VALUE)
    void readsGoOnWhenTheNodeInUseIsKilled() throws Exception {
        try (var client = withKey()) {
            for (int n = 0; n < 20; n++) {
                if (n == 5) {
                    assertTrue(ProcessHandle.of(Long.parseLong(given("PID")))
                            .orElseThrow()
                            .destroyForcibly());
                }
                try (Answer answer = client.read(READ.linearizable(), LONG)) {
                    assertEquals(300, answer.column("small").getLong(1, -1));
                }
            }
        }
    }

    private static void assertUntrusted(StoaClient.Builder builder, String why) {
        try (var client = builder.build()) {
            var error = assertThrows(StoaException.Unavailable.class, () -> client.read(READ, LONG));
            assertTrue(Arrays.toString(error.getSuppressed()).contains(why), error.getMessage());
        }
    }

    private static Problem rejection(StoaClient client, Read read) {
        return assertThrows(StoaException.Rejected.class, () -> client.read(read, LONG))
                .problem()
                .orElseThrow();
    }

    private StoaClient withKey() throws Exception {
        return cluster().key(given("KEY")).build();
    }

    private StoaClient.Builder cluster() throws Exception {
        String[] urls = given("URLS").split(",");
        return StoaClient.builder()
                .zone("a")
                .node(urls[0], "a")
                .node(urls[1], "b")
                .node(urls[2], "c")
                .patience(LONG)
                .allocator(allocator)
                .tls(Pem.context(file("ca.pem")));
    }

    private static SSLContext identity(String name) throws Exception {
        return Pem.context(file("ca.pem"), file(name + ".pem"), file(name + ".key"));
    }

    private static Path file(String name) {
        return Path.of(given("CERTS"), name);
    }

    private static String given(String name) {
        return System.getenv("STOA_TEST_" + name);
    }
}
