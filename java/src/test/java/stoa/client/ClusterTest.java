package stoa.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayInputStream;
import java.io.DataInputStream;
import java.math.BigDecimal;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import javax.net.ServerSocketFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.arrow.memory.RootAllocator;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.compare.VectorEqualsVisitor;
import org.apache.arrow.vector.ipc.ArrowStreamReader;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Against three real nodes with TLS. */
@EnabledIfEnvironmentVariable(
        named = "STOA_TEST_URLS",
        matches = ".+",
        disabledReason = "tests/java/test_java.py runs it")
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
        try (var mock = new MockNode(
                identity("stranger").getServerSocketFactory(), request -> MockNode.reply(500, new byte[0]))) {
            var builder = StoaClient.builder().node(mock.url().replace("http", "https"), "a");
            assertUntrusted(builder.tls(Pem.context(file("stranger.pem"))), "is not valid for node.stoa.internal");
        }
    }

    @Test
    void aGuestGetsTheFeaturesThatDoNotNeedItsKey() throws Exception {
        assertGuest(null);
        assertGuest("");
    }

    private void assertGuest(String key) throws Exception {
        Read read = READ.key("land", key).keys("id", Arrays.<Object>asList(1, key));
        try (var client = withKey();
                Answer answer = client.read(read.linearizable(), LONG)) {
            assertTrue(answer.isComplete());
            assertEquals(300, answer.column("small").getLong(0, -1));
            assertEquals(Status.NOT_FOUND, answer.column("small").status(1));
            assertEquals(Status.NOT_FOUND, answer.column("tax").status(0));
        }
    }

    @Test
    void aChainedViewTakesArrayInputsAndOmitsItsHiddenLink() throws Exception {
        Read read =
                Read.view("lab/chained@1").keys("id", Arrays.asList(1, 2, null)).linearizable();
        List<?> perRow = List.of(new long[] {5, 1}, List.of(), Set.of(3)), forAll = List.of(List.of(2, 8, 9));
        try (var client = withKey();
                Answer each = client.read(read.input("basket", perRow), LONG);
                Answer all = client.read(read.input("basket", forAll), LONG)) {
            assertEquals(
                    List.of("tax", "items", "in_basket"),
                    each.columns().stream().map(Column::name).toList());
            assertThrows(IllegalArgumentException.class, () -> each.column("origin"));
            assertEquals("lab/lands@1", each.column("tax").group());
            assertEquals(Status.NOT_FOUND, each.column("tax").status(1));
            assertArrayEquals(new float[] {19, 2, 1, -1, 0, 0, -1, 1, -1}, floats(each));
            assertArrayEquals(new float[] {19, 3, 0, -1, 3, 1, -1, 3, -1}, floats(all));
        }
    }

    @Test
    void everyNumericTypeFillsAFloatArray() throws Exception {
        float[] expected = {1, 0.5f, -2, -128, 300, 0, 0x1p53f, Float.NEGATIVE_INFINITY, 0.3f, -19.9f};
        try (var client = withKey();
                Answer numbers =
                        client.read(Read.view("lab/numbers@1").keys("id", 2, 1).linearizable(), LONG);
                Answer mixed = client.read(READ, LONG)) {
            float[] floats = floats(numbers);
            assertTrue(IntStream.range(0, 10).allMatch(at -> floats[at] == -1));
            assertArrayEquals(expected, Arrays.copyOfRange(floats, 10, floats.length));
            assertThrows(ClassCastException.class, () -> floats(mixed));
        }
    }

    @Test
    void everyTypeIsWrittenAsItWasReadAndCanBeDeleted() throws Exception {
        Map<String, Object> row = new HashMap<>(Map.of("id", 10, "at", MOMENT));
        try (var client = cluster().key(given("WRITER")).build();
                Answer original = client.read(READ.linearizable(), LONG)) {
            original.columns().forEach(column -> row.put(column.name(), column.get(1)));
            row.remove("tax");
            Written written = client.write(Write.rows("lab/all@1", List.of(row)), LONG);
            List<Map<String, ?>> keys = List.of(Map.of("id", 10));
            client.write(Write.delete("lab/all@1", keys, MOMENT.minusSeconds(1)), LONG);
            try (Answer copy = client.read(READ.keys("id", 3, 10).atLeast(written.position()), LONG)) {
                assertArrayEquals(
                        original.columns().stream().map(column -> column.get(1)).toArray(),
                        copy.columns().stream().map(column -> column.get(1)).toArray());
            }
            Written deleted =
                    client.writeAsync(Write.delete("lab/all@1", keys), LONG).get();
            try (Answer gone = client.read(READ.keys("id", 10).atLeast(deleted.position()), LONG)) {
                assertEquals(Status.NOT_FOUND, gone.column("small").status(0));
            }
            assertEquals(
                    List.of(0),
                    client.write(Write.rows("lab/all@1", List.of(row)), LONG).older());
        }
    }

    @Test
    void bytesForAStringAreItsText() throws Exception {
        byte[] land = "österreich".getBytes(UTF_8), title = "Größe".getBytes(UTF_8), notText = {-1};
        Map<String, Object> row = Map.of("id", 11, "at", MOMENT, "title", title, "tags", List.of(title));
        try (var client = cluster().key(given("WRITER")).build()) {
            client.write(Write.rows("lab/all@1", List.of(row)), LONG);
            try (RowWriter writer = client.rowWriter("lab/lands@1")) {
                writer.write(Map.of("land", land, "tax", 20));
            }
            Read read = READ.keys("id", 11).keys("land", List.of(land, "österreich"));
            try (Answer answer = client.read(read.linearizable(), LONG)) {
                assertEquals("Größe", answer.column("title").get(0));
                assertEquals(List.of("Größe"), answer.column("tags").get(0));
                assertEquals(20, answer.column("tax").getLong(0, -1));
                assertEquals(20, answer.column("tax").getLong(1, -1));
            }
            assertEquals("BadKey", rejection(client, READ.key("land", notText)).code());
            RowWriter writer = client.rowWriter("lab/origins@1");
            writer.write(Map.of("id", 11, "origin", notText));
            List<FailedRows> failed =
                    assertThrows(BufferedWriteException.class, writer::close).failed();
            assertEquals(
                    List.of(Map.of("id", 11, "origin", "ff")), failed.getFirst().rows());
        }
    }

    @Test
    void largeWritesReportWarningsAndInvalidOnesAreRejected() throws Exception {
        var rows = IntStream.range(100, 600).mapToObj(id -> Map.of("id", id, "origin", "x".repeat(1_000)));
        Write large = Write.rows("lab/origins@1", rows.toList());
        Write nullKey = Write.delete("lab/origins@1", List.of(Map.of("id", 9), Collections.singletonMap("id", null)));
        Write noColumn = Write.rows("lab/origins@1", Collections.nCopies(2, Map.of("id", 9, "typo", 1)));
        try (var writer = cluster().key(given("WRITER")).build();
                var reader = withKey()) {
            Written written = writer.write(large, LONG);
            assertEquals(500, written.applied());
            assertEquals(Map.of("known", 500L), written.warnings());
            assertThrows(StoaException.Rejected.class, () -> writer.write(nullKey, LONG));
            assertThrows(StoaException.Rejected.class, () -> writer.write(noColumn, LONG));
            assertThrows(StoaException.Rejected.class, () -> reader.write(large, LONG));
        }
    }

    @Test
    void bufferedRowsEndUpAsIfWrittenOneByOne() throws Exception {
        Map<Integer, String> expected = new HashMap<>();
        var random = new Random(1);
        try (var client = cluster().key(given("WRITER")).build()) {
            try (RowWriter writer = client.rowWriter("lab/origins@1")) {
                for (int n = 0; n < 1_000; n++) {
                    int id = 1_000 + random.nextInt(50);
                    if (random.nextInt(20) == 0) {
                        writer.delete(List.of(Map.of("id", id)));
                        expected.remove(id);
                    } else {
                        writer.write(Map.of("id", n % 100 == 0 ? String.valueOf(id) : id, "origin", "v" + n));
                        expected.put(id, "v" + n);
                    }
                }
            }
            Read read = Read.view("lab/origin@1")
                    .keys("id", LongStream.range(1_000, 1_050).toArray());
            try (Answer answer = client.read(read.linearizable(), LONG)) {
                for (int row = 0; row < 50; row++) {
                    assertEquals(
                            expected.get(1_000 + row), answer.column("origin").get(row));
                }
            }
        }
    }

    @Test
    void aBufferedDeleteKeepsTheRowThatIsAddedAfterIt() throws Exception {
        try (var client = cluster().key(given("WRITER")).build()) {
            try (RowWriter writer =
                    client.rowWriter("lab/all@1", BufferOptions.defaults().linger(LONG))) {
                writer.write(Map.of("id", 20, "at", MOMENT, "small", 1, "tiny", 1));
                writer.delete(List.of(Map.of("id", 20)));
                writer.write(Map.of("id", 20, "at", Instant.now(), "small", 2));
            }
            try (Answer answer = client.read(READ.keys("id", 20).linearizable(), LONG)) {
                assertEquals(2, answer.column("small").getLong(0, -1));
                assertEquals(Status.NULL, answer.column("tiny").status(0));
            }
        }
    }

    @Test
    void aBufferedDeleteAsOfNowFailsIfItsRowStays() throws Exception {
        try (var client = cluster().key(given("WRITER")).build();
                RowWriter writer = client.rowWriter("lab/all@1")) {
            writer.write(Map.of("id", 41, "at", MOMENT, "small", 1));
            writer.write(Map.of("id", 42, "at", Instant.now().plusSeconds(240), "small", 1));
            writer.delete(List.of(Map.of("id", 42)), MOMENT);
            writer.flush();
            writer.delete(List.of(Map.of("id", 41), Map.of("id", 42)));
            assertThrows(BufferedWriteException.class, writer::flush);
            FailedRows kept = writer.takeFailed().getFirst();
            assertEquals(List.of(Map.of("id", 42)), kept.rows());
            String message = kept.error().getMessage();
            writer.delete(kept.rows(), Instant.parse(message.substring(message.lastIndexOf(' ') + 1)));
            writer.flush();
            try (Answer answer = client.read(READ.keys("id", 41, 42).linearizable(), LONG)) {
                assertEquals(Status.NOT_FOUND, answer.column("small").status(0));
                assertEquals(Status.NOT_FOUND, answer.column("small").status(1));
            }
        }
    }

    @Test
    void badBufferedEventsFailAloneAndTheOthersCountOnce() throws Exception {
        Instant now = Instant.now();
        try (var client = cluster().key(given("WRITER")).build()) {
            RowWriter writer =
                    client.rowWriter("lab/clicks@1", BufferOptions.defaults().linger(LONG));
            assertThrows(IllegalArgumentException.class, () -> writer.write(Map.of("id", 1, "at", now, "typo", 1)));
            assertThrows(IllegalArgumentException.class, () -> writer.delete(List.of(Map.of("id", 1))));
            List<Map<String, Object>> bad = List.of(
                    Map.of("id", 1, "at", now.toString(), "n", "many"),
                    Map.of("id", "one", "at", now.toString(), "n", 1),
                    Map.of("id", 1, "at", "2999-01-01T00:00:00Z", "n", 1),
                    Map.of("id", 1, "at", now.toString(), "n", -1));
            for (Map<String, Object> row : bad) {
                IntStream.range(0, 10).forEach(n -> writer.write(Map.of("id", n % 2, "at", now, "n", 1)));
                writer.write(row);
            }
            List<FailedRows> failed =
                    assertThrows(BufferedWriteException.class, writer::close).failed();
            assertEquals(
                    bad, failed.stream().flatMap(rows -> rows.rows().stream()).toList());
            assertTrue(failed.stream().noneMatch(FailedRows::mayBeWritten));
            try (Answer answer =
                    client.read(Read.view("lab/clicked@1").keys("id", 0, 1).linearizable(), LONG)) {
                assertArrayEquals(new float[] {20, 20}, floats(answer));
            }
        }
    }

    /** The mock stands for a load balancer that loses the node's first response to a write. */
    @ParameterizedTest
    @CsvSource({"clicks, clicked", "orders, ordered"})
    void aBufferedEventWhoseResponseIsLostCountsOnce(String group, String view) throws Exception {
        var writes = new AtomicInteger();
        URI node = URI.create(given("URLS").split(",")[0]);
        var sockets = Pem.context(file("ca.pem")).getSocketFactory();
        MockNode.Handler forward = request -> {
            try (Socket socket = sockets.createSocket(node.getHost(), node.getPort())) {
                socket.getOutputStream()
                        .write(request.replaceFirst("\r\n", "\r\nConnection: close\r\n")
                                .getBytes());
                byte[] response = socket.getInputStream().readAllBytes();
                return request.contains("/write ") && writes.getAndIncrement() == 0 ? null : response;
            }
        };
        try (var balancer = new MockNode(ServerSocketFactory.getDefault(), forward);
                var client = StoaClient.builder()
                        .node(balancer.url(), "a")
                        .key(given("WRITER"))
                        .build();
                var reader = withKey();
                RowWriter writer = client.rowWriter("lab/" + group + "@1")) {
            writer.write(Map.of("id", 7, "at", Instant.now(), "n", 1));
            assertThrows(BufferedWriteException.class, writer::flush);
            List<FailedRows> failed = writer.takeFailed();
            assertTrue(failed.get(0).mayBeWritten());
            assertEquals(1, writes.get());
            // Only orders have an event ID.
            writer.retry(group.equals("orders") ? failed : List.of());
            writer.flush();
            try (Answer answer =
                    reader.read(Read.view("lab/" + view + "@1").keys("id", 7).linearizable(), LONG)) {
                assertArrayEquals(new float[] {1}, floats(answer));
            }
        }
    }

    @Test
    void everyTypeDecodesAsWithArrowsReaderAndSurvivesFuzzing() throws Exception {
        byte[] body = Files.readAllBytes(Path.of(given("RESPONSE")));
        try (var reader = new ArrowStreamReader(new ByteArrayInputStream(body), allocator);
                Answer answer = Answer.decode(ByteBuffer.wrap(body), 3, allocator, new AtomicReference<>())) {
            assertTrue(reader.loadNextBatch());
            for (Column column : answer.columns()) {
                FieldVector expected = reader.getVectorSchemaRoot().getVector(column.name());
                assertTrue(VectorEqualsVisitor.vectorEquals(expected, column.vector()), column.name());
            }
        }
        new Fuzz().answers(body, 3);
    }

    @Test
    void aReaderDiscoversAllNodesFromOne() throws Exception {
        String[] urls = given("URLS").split(",");
        var builder = StoaClient.builder().discover(urls[0]).zone("c").key(given("KEY"));
        try (var client = builder.tls(Pem.context(file("ca.pem"))).build()) {
            MockFixture.until(() -> client.discoveredNodes().size() == 3);
            assertEquals(Nodes.address(urls[2]), client.discoveredNodes().get(0));
            client.read(READ, LONG).close();
        }
    }

    @Test
    void behindATlsProxyNeitherPlaintextNorAnotherHostNameIsAccepted() throws Exception {
        assertUntrusted(cluster().tls(verifyingHostNames()), "subject alternative");
        var listing = new AtomicReference<byte[]>();
        try (var plain = new MockNode(ServerSocketFactory.getDefault(), request -> null);
                var misnamed = new MockNode(identity("nameless").getServerSocketFactory(), request -> null);
                var proxy = new MockNode(
                        identity("proxy").getServerSocketFactory(),
                        request -> request.startsWith("GET") ? listing.get() : MockFixture.well())) {
            var nodes = Stream.of(plain.url(), misnamed.url().replace("http", "https"))
                    .map(url -> Map.of("url", url, "instance", "1"));
            listing.set(MockNode.reply(200, Json.encode(Map.of("nodes", nodes.toList()))));
            var builder = StoaClient.builder().discover(proxy.url().replace("http://127.0.0.1", "https://localhost"));
            try (var client = builder.tls(verifyingHostNames())
                    .discoveryInterval(Duration.ofMillis(20))
                    .build()) {
                MockFixture.until(() -> misnamed.connections.get() > 2);
                MockFixture.readWell(client);
            }
            assertEquals(List.of(0, 0), List.of(plain.connections.get(), misnamed.requests.size()));
        }
    }

    @Test
    void tlsIsTunneledThroughTheProxyOfTheJvm() throws Exception {
        ProxySelector before = ProxySelector.getDefault();
        try (var proxy = new ServerSocket(0, 8, InetAddress.getLoopbackAddress());
                var client = withKey()) {
            ProxySelector.setDefault(ProxySelector.of((InetSocketAddress) proxy.getLocalSocketAddress()));
            var read = client.readAsync(MockFixture.READ, LONG);
            try (Socket socket = proxy.accept()) {
                String target = URI.create(given("URLS").split(",")[0]).getAuthority();
                assertTrue(MockNode.readRequest(new DataInputStream(socket.getInputStream()))
                        .startsWith("CONNECT " + target));
                socket.getOutputStream().write("HTTP/1.1 200 OK\r\n\r\n".getBytes());
                Socket tunnel = identity("node-1").getSocketFactory().createSocket(socket, null, true);
                assertTrue(MockNode.readRequest(new DataInputStream(tunnel.getInputStream()))
                        .startsWith("POST /v1/"));
                tunnel.getOutputStream().write(MockFixture.well());
                read.get().close();
            }
        } finally {
            ProxySelector.setDefault(before);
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

    private static float[] floats(Answer answer) {
        float[] floats = new float[answer.rows() * answer.width()];
        answer.fill(floats, -1);
        return floats;
    }

    private static SSLContext verifyingHostNames() throws Exception {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        store.setCertificateEntry("ca", Pem.certificates(file("ca.pem"), Files.readAllBytes(file("ca.pem")))[0]);
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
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
