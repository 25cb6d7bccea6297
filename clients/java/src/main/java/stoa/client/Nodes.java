package stoa.client;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.function.LongSupplier;

/** Whom to ask, and in which order. */
final class Nodes {
    private final List<URI> near = new ArrayList<>();
    private final List<URI> far = new ArrayList<>();
    private final Map<URI, Long> failedAtNs = new HashMap<>();
    private final long avoidNs;
    private final LongSupplier nowNs;
    private int turn;

    Nodes(Map<URI, String> zones, String own, Duration avoidFor, LongSupplier nowNs) {
        zones.forEach((node, zone) -> (zone.equals(own) ? near : far).add(node));
        this.avoidNs = avoidFor.toNanos();
        this.nowNs = nowNs;
    }

    /** All of them: one that is avoided is still better than none. */
    synchronized Queue<URI> order() {
        long now = nowNs.getAsLong();
        Queue<URI> order = new ArrayDeque<>();
        List<URI> avoided = new ArrayList<>();
        for (List<URI> some : List.of(near, far)) {
            List<URI> well = new ArrayList<>();
            for (URI node : some) {
                Long failed = failedAtNs.get(node);
                (failed != null && now - failed < avoidNs ? avoided : well).add(node);
            }
            Collections.rotate(well, -turn);
            order.addAll(well);
        }
        Collections.rotate(avoided, -turn++);
        order.addAll(avoided);
        // One read finds out whether a node is back; the others keep away meanwhile.
        failedAtNs.replace(order.element(), now);
        return order;
    }

    synchronized void failed(URI node) {
        failedAtNs.put(node, nowNs.getAsLong());
    }

    synchronized void answered(URI node) {
        failedAtNs.remove(node);
    }
}
