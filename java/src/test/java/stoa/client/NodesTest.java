package stoa.client;

import static org.junit.jupiter.api.Assertions.assertIterableEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class NodesTest {
    private static final URI A = URI.create("a"), B = URI.create("b");
    private long nowNs;

    @Test
    void nodesOfOneZoneTakeTurns() {
        var nodes = new Nodes(Map.of(A, "a", B, "a"), "a", Duration.ofNanos(5), () -> nowNs);
        assertNotEquals(nodes.order().element(), nodes.order().element());
    }

    @Test
    void afterAWhileOneReadTriesAFailedNodeAndBringsItBack() {
        var nodes = new Nodes(Map.of(A, "a", B, "b"), "a", Duration.ofNanos(5), () -> nowNs);
        nodes.failed(A);
        nowNs = 4;
        assertIterableEquals(List.of(B, A), nodes.order());
        nowNs = 5;
        assertIterableEquals(List.of(A, B), nodes.order());
        assertIterableEquals(List.of(B, A), nodes.order());
        nodes.answered(A);
        assertIterableEquals(List.of(A, B), nodes.order());
    }
}
