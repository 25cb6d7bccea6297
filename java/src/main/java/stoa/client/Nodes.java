package stoa.client;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.function.LongSupplier;

/** Whom to ask, and in which order. */
final class Nodes {
    private final Map<URI, Long> failedAtNs = new HashMap<>();
    private final long avoidNs;
    private final LongSupplier nowNs;
    private List<List<URI>> tiers;
    private int turn;

    Nodes(Map<URI, String> zones, String own, Duration avoidFor, LongSupplier nowNs) {
        List<URI> near = new ArrayList<>(), far = new ArrayList<>();
        Set<String> nearZones = Zones.near(own, zones.values(), Map.of());
        zones.forEach((node, zone) -> (nearZones.contains(zone) ? near : far).add(node));
        this.tiers = List.of(near, far);
        this.avoidNs = avoidFor.toNanos();
        this.nowNs = nowNs;
    }

    /** Addresses that are never avoided. */
    static Nodes of(Set<URI> addresses) {
        var nodes = new Nodes(Map.of(), null, Duration.ZERO, System::nanoTime);
        nodes.update(List.of(List.copyOf(addresses)));
        return nodes;
    }

    static URI address(String url) {
        URI uri = URI.create(url.endsWith("/") ? url : url + "/");
        if (!url.matches("https?://[^@?#]+") || uri.getHost() == null) {
            throw new IllegalArgumentException("a node address must be http://HOST:PORT or https://HOST:PORT");
        }
        return URI.create(uri.normalize().toASCIIString());
    }

    /** Replaces the addresses, the preferred tier first. An address counts only where it first appears. */
    synchronized void update(List<List<URI>> preferred) {
        Set<URI> all = new HashSet<>();
        tiers = preferred.stream()
                .map(tier -> tier.stream().filter(all::add).toList())
                .toList();
        failedAtNs.keySet().retainAll(all);
    }

    /** All of them: one that is avoided is still better than none. */
    synchronized Queue<URI> order() {
        long now = nowNs.getAsLong();
        Queue<URI> order = new ArrayDeque<>();
        List<URI> avoided = new ArrayList<>();
        for (List<URI> some : tiers) {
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

    /** Whether it has not responded since its last failure. */
    synchronized boolean hasFailed(URI node) {
        return failedAtNs.containsKey(node);
    }

    synchronized void answered(URI node) {
        failedAtNs.remove(node);
    }
}
