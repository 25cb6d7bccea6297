package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

class DiscoveryTest extends MockFixture {
    private final Map<MockNode, String> listed = new ConcurrentHashMap<>();
    private final Set<String> unready = ConcurrentHashMap.newKeySet();
    private final Map<String, String> aliases = new ConcurrentHashMap<>();

    @Test
    void readsPreferTheZoneAndFollowTheClusterWithoutTheSeed() throws Exception {
        MockNode seed = mock(request -> serve("seed", request)), far = member("b1"), near = member("a1");
        StoaClient client = discover(seed.url());
        assertRouting(client, near, far);
        seed.close();
        unready.add("a1");
        assertRouting(client, far);
        unready.clear();
        assertRouting(client, near, far);
        listed.remove(near);
        assertRouting(client, member("a2"), far);
    }

    @Test
    void aCloudZoneMatchesByItsLetterUnlessTheNodesHaveAliases() throws Exception {
        MockNode b = member("b1"), c = member("c1");
        builder.zone("ap-northeast-1c");
        StoaClient client = discover(b.url());
        assertRouting(client, c, b);
        aliases.put("ap_northeast_1c", "b");
        assertRouting(client, b, c);
    }

    @ParameterizedTest
    @ValueSource(strings = {"eu-north-1b", "eu_north_1b", "b"})
    void aCloudZoneMatchesAConfiguredNode(String zone) throws Exception {
        node("a", MockFixture::well);
        MockNode near = node(zone, MockFixture::well);
        builder.zone("eu-north-1b");
        StoaClient client = client();
        readWell(client);
        readWell(client);
        assertEquals(2, near.count("POST"));
    }

    /** pom.xml sets STOA_ZONE. */
    @ParameterizedTest
    @CsvSource({", 0", "'', 0", "a, 2"})
    void theZoneComesFromTheEnvironmentUnlessItIsGiven(String given, int readsInA) throws Exception {
        MockNode a = node("a", MockFixture::well);
        node("from-environment", MockFixture::well);
        builder.zone(given);
        StoaClient client = client();
        readWell(client);
        readWell(client);
        assertEquals(readsInA, a.count("POST"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"zone", "pool"})
    void anUnknownZoneOrPoolGetsOneWarning(String setting) throws Exception {
        List<String> logged = new CopyOnWriteArrayList<>();
        Logger logger = Logger.getLogger(Reloading.LOG.getName());
        logger.setFilter(entry -> logged.add(entry.getLevel() + " " + entry.getMessage()));
        opened.push(() -> logger.setFilter(null));
        MockNode node = member("a1");
        if (setting.equals("zone")) {
            builder.zone("other");
            assertRouting(discover(node.url()), node);
        } else {
            builder.pool("other");
            readWell(discover(node.url()));
        }
        until(() -> node.count("endpoints") >= 4);
        logged.removeIf(line -> !line.startsWith("WARNING no node is in " + setting + " \"other\""));
        assertEquals(1, logged.size());
    }

    @Test
    void theSeedServesWhenTheDiscoveredNodesFail() throws Exception {
        MockNode seed = mock(request -> serve("seed", request)), near = member("a1");
        StoaClient client = discover(seed.url());
        assertRouting(client, near);
        near.close();
        readWell(client);
        assertEquals(1, seed.count("POST"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"hangs up", "silent", "other cluster", "needs the proxy", "other caller", "other pool"})
    void anUnusableAddressGetsNoRead(String fault) throws Exception {
        MockNode bad = mock(request -> switch (fault) {
            case "hangs up" -> null;
            case "silent" -> new byte[0];
            case "other cluster" -> serve("stranger", request);
            case "needs the proxy" ->
                request.contains("readyz") ? serve("a1", request) : MockNode.problem(401, "Forbidden", 3010, 0);
            case "other caller" ->
                new String(serve("a1", request)).replace("anna", "bert").getBytes();
            default -> serve("a1", request);
        });
        listed.put(bad, "a1");
        builder.pool(fault.equals("other pool") ? "ads" : "shared");
        assertOnlySeedServes(mock(request -> serve("seed", request)));
        assertEquals(0, bad.count("POST"));
        assertEquals(fault.matches("needs the proxy|other caller"), bad.count("secret") > 0);
    }

    @ParameterizedTest
    @CsvSource({"seed, 0", "configured, 0", "discovered, 1"})
    void aFailedProbeIsLoggedOnlyForAnAddressThatTheCallerDidNotGive(String kind, int lines) throws Exception {
        MockNode seed = mock(request -> serve("seed", request));
        MockNode probed = kind.equals("seed") ? seed : mock(request -> serve("stranger", request));
        listed.put(probed, "a1");
        if (kind.equals("configured")) {
            builder.node(probed.url(), "a");
        }
        String address = Nodes.address(probed.url()).toString();
        List<String> logged = new CopyOnWriteArrayList<>();
        Logger logger = Logger.getLogger(Reloading.LOG.getName());
        logger.setFilter(entry -> entry.getMessage().contains(address) && logged.add(entry.getMessage()));
        opened.push(() -> logger.setFilter(null));
        discover(seed.url());
        until(() -> probed.count("readyz") >= 2);
        assertEquals(lines, logged.size(), logged::toString);
    }

    @ParameterizedTest
    @ValueSource(strings = {"older node", "<html>", "{\"nodes\": [{\"url\": \"nonsense\"}]}"})
    void aSeedWithoutAListStillServes(String body) throws Exception {
        byte[] reply = body.equals("older node")
                ? MockNode.problem(404, "NotFound", 3004, 0)
                : MockNode.reply(200, body.getBytes());
        assertOnlySeedServes(mock(request -> request.startsWith("GET") ? reply : well()));
    }

    @Test
    void aConfiguredNodeIsNotAskedForOthers() throws Exception {
        MockNode node = node("a", MockFixture::well);
        readWell(client());
        assertEquals(1, node.requests.size());
    }

    private void assertOnlySeedServes(MockNode seed) throws InterruptedException {
        StoaClient client = discover(seed.url());
        readWell(client);
        until(() -> seed.count("endpoints") >= 2);
        readWell(client);
        assertEquals(List.of(), client.discoveredNodes());
        assertEquals(2, seed.count("POST"));
    }

    /** Waits until exactly these nodes are in use. The first must get the reads. */
    private static void assertRouting(StoaClient client, MockNode... nodes) throws InterruptedException {
        List<URI> urls = Stream.of(nodes).map(node -> Nodes.address(node.url())).toList();
        until(() -> client.discoveredNodes().equals(urls));
        long before = nodes[0].count("POST");
        readWell(client);
        readWell(client);
        assertEquals(before + 2, nodes[0].count("POST"));
    }

    private StoaClient discover(String url) {
        builder.discover(url).key("secret").discoveryInterval(Duration.ofMillis(20));
        return client();
    }

    /** The first letter of the name is the zone. */
    private MockNode member(String name) throws IOException {
        MockNode node = mock(request -> serve(name, request));
        listed.put(node, name);
        return node;
    }

    private byte[] serve(String name, String request) throws IOException {
        if (request.startsWith("GET /readyz")) {
            return "HTTP/1.1 %d X\r\nConnection: close\r\nstoa-instance: %s\r\nContent-Length: 0\r\n\r\n"
                    .formatted(unready.contains(name) ? 503 : 200, name)
                    .getBytes();
        }
        List<Object> nodes = new ArrayList<>();
        listed.forEach((node, id) ->
                nodes.add(Map.of("url", node.url(), "zone", id.substring(0, 1), "pool", "shared", "instance", id)));
        return request.startsWith("GET")
                ? MockNode.reply(200, Json.encode(Map.of("caller", "anna", "nodes", nodes, "zone_aliases", aliases)))
                : well();
    }
}
