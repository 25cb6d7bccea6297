package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;

/**
 * Polls the cluster's list of nodes, and routes requests to those that pass a probe. The configured addresses stay as a
 * fallback, so a failure of discovery fails no request.
 *
 * <p>Rounds do not overlap, and each probe changes only its own candidate.
 */
final class Discovery {
    /** {@code zone} and {@code pool} may be null. */
    record Options(Set<URI> seeds, Map<URI, String> configured, String zone, String pool, Duration interval) {}

    private record Endpoint(URI url, String zone, String instance, String caller) {}

    private record Listed(List<Endpoint> endpoints, Map<String, String> zoneAliases) {}

    private static final class Candidate {
        /** It has identified itself as the listed node, and accepted the credentials. */
        volatile boolean verified;

        volatile boolean ready;
        int failures;
    }

    private static final long REQUEST_NS = 3_000_000_000L;
    /** Until a seed has responded, the client depends on it, so it asks again sooner. */
    private static final long FIRST_RETRY_NS = 500_000_000;
    /** An address that has never worked in this many rounds is then probed only once in as many. */
    private static final int BACKOFF_ROUNDS = 6;

    private final Transport transport;
    private final EventLoop loop;
    private final Options options;
    private final Nodes nodes;
    private final Call.Policy listing;
    private final boolean requiresTls;
    private final AtomicBoolean wasPoolUnknown = new AtomicBoolean();
    private volatile Map<Endpoint, Candidate> candidates = Map.of();
    private volatile List<URI> inUse = List.of();
    private volatile Set<String> nearZones;
    private boolean hasResponded;
    private boolean hasWarned;

    Discovery(Transport transport, Options options, Nodes nodes, Credentials credentials) {
        this.transport = transport;
        this.loop = transport.nextPool().loop;
        this.options = options;
        this.nodes = nodes;
        listing = new Call.Policy(
                Nodes.of(options.seeds, transport.resolver), credentials, new HedgeBudget(1), REQUEST_NS);
        requiresTls = Stream.concat(options.seeds.stream(), options.configured.keySet().stream())
                .anyMatch(Route::isSecure);
        if (options.seeds.isEmpty()) {
            matchZone(new Listed(List.of(), Map.of()));
        } else {
            nearZones = Zones.near(options.zone, options.configured.values(), Map.of());
            publish();
            loop.execute(this::refresh);
        }
    }

    List<URI> inUse() {
        return inUse;
    }

    private void refresh() {
        list(listing)
                .handle(this::update)
                .thenCompose(probes -> probes)
                .whenCompleteAsync((done, error) -> loop.after(pauseNs(), this::refresh), loop::execute);
    }

    private long pauseNs() {
        long ns = Math.min(options.interval.toNanos(), hasResponded ? Long.MAX_VALUE : FIRST_RETRY_NS);
        // Clients that start together should not poll together.
        return ns - ThreadLocalRandom.current().nextLong(ns / 5 + 1);
    }

    private CompletableFuture<Void> update(Listed listed, Throwable error) {
        hasResponded |= error == null
                || (error instanceof StoaException refusal && refusal.problem().isPresent());
        if (error == null) {
            Map<Endpoint, Candidate> next = new LinkedHashMap<>();
            for (Endpoint endpoint : listed.endpoints) {
                next.put(endpoint, candidates.getOrDefault(endpoint, new Candidate()));
            }
            matchZone(listed);
            candidates = next;
            publish();
        } else {
            Reloading.LOG.log(Level.DEBUG, () -> "cannot list the nodes: " + error);
        }
        return CompletableFuture.allOf(candidates.entrySet().stream()
                .map(entry -> probe(entry.getKey(), entry.getValue()))
                .toArray(CompletableFuture<?>[]::new));
    }

    private void matchZone(Listed listed) {
        List<String> zones = new ArrayList<>(options.configured.values());
        listed.endpoints.forEach(endpoint -> zones.add(endpoint.zone));
        nearZones = Zones.near(options.zone, zones, listed.zoneAliases);
        if (nearZones.isEmpty() && !zones.isEmpty() && !hasWarned) {
            hasWarned = true;
            Zones.warnUnknown(options.zone, zones);
        }
    }

    private CompletableFuture<?> probe(Endpoint endpoint, Candidate candidate) {
        if (!candidate.verified && candidate.failures > BACKOFF_ROUNDS && candidate.failures % BACKOFF_ROUNDS != 0) {
            candidate.failures++;
            return CompletableFuture.completedFuture(null);
        }
        // From the caller's network, the address may belong to something else, so it gets no credentials yet.
        return call(only(endpoint, Credentials.NONE), Request.get("readyz", Response::instance))
                .thenCompose(instance -> {
                    boolean matches = instance.equals(endpoint.instance);
                    return matches && !candidate.verified
                            ? list(only(endpoint, listing.credentials()))
                                    .thenApply(own -> own.endpoints.contains(endpoint))
                            : CompletableFuture.completedFuture(matches);
                })
                .whenComplete((verified, error) -> conclude(endpoint, candidate, verified, error));
    }

    private void conclude(Endpoint endpoint, Candidate candidate, Boolean verified, Throwable error) {
        candidate.ready = error == null && verified;
        candidate.verified = error == null ? verified : candidate.verified;
        candidate.failures = candidate.ready ? 0 : candidate.failures + 1;
        if (candidate.failures == 1) {
            Object reason = error == null ? "it is not the listed node, or sees another caller" : error.getCause();
            // A configured address stays in use. Its probes also fail in a healthy cluster whose nodes share an IP
            // address, as those of `stoa dev` do, because all of them are then listed with the same URL.
            if (options.seeds.contains(endpoint.url) || options.configured.containsKey(endpoint.url)) {
                Reloading.LOG.log(
                        Level.DEBUG, () -> "a probe of the configured address " + endpoint.url + " failed: " + reason);
            } else {
                Reloading.LOG.log(Level.INFO, () -> "avoiding the discovered address " + endpoint.url + ": " + reason);
            }
        }
        publish();
    }

    private synchronized void publish() {
        List<URI> near = new ArrayList<>(), far = new ArrayList<>(), unready = new ArrayList<>();
        candidates.forEach((endpoint, candidate) -> {
            if (candidate.verified) {
                (!candidate.ready ? unready : nearZones.contains(endpoint.zone) ? near : far).add(endpoint.url);
            }
        });
        List<URI> ready = Stream.concat(near.stream(), far.stream()).toList();
        options.configured.forEach((url, zone) -> (nearZones.contains(zone) ? near : far).add(url));
        List<URI> seeds =
                options.seeds.stream().filter(seed -> !unready.contains(seed)).toList();
        // A few reachable nodes must not take all the traffic that a load balancer would spread.
        boolean reachesMost = 2 * ready.size() >= candidates.size();
        nodes.update(reachesMost ? List.of(near, far, seeds, unready) : List.of(near, seeds, far, unready));
        // The seeds come first, so that the client follows them to another cluster.
        listing.nodes().update(List.of(seeds, near, far, unready));
        inUse = ready;
    }

    private CompletableFuture<Listed> list(Call.Policy from) {
        return call(from, Request.get("v1/cluster/endpoints", this::parse));
    }

    private Listed parse(Response response) throws IOException {
        JsonNode body = Json.parseOrMissing(response.copyBody());
        if (!body.path("nodes").isArray()) {
            throw new IOException("the response is not a list of nodes");
        }
        List<Endpoint> listed = new ArrayList<>();
        warnOfUnknownPool(body.path("nodes").findValuesAsText("pool"));
        for (JsonNode node : body.path("nodes")) {
            URI url = Nodes.address(node.path("url").asText());
            String instance = node.path("instance").asText();
            boolean inPool = options.pool == null
                    || options.pool.equals(node.path("pool").asText());
            if (inPool && !instance.isEmpty() && (Route.isSecure(url) || !requiresTls)) {
                listed.add(new Endpoint(
                        url,
                        node.path("zone").asText(),
                        instance,
                        body.path("caller").asText()));
            }
        }
        Map<String, String> aliases = new LinkedHashMap<>();
        for (var alias : body.path("zone_aliases").properties()) {
            aliases.put(alias.getKey(), alias.getValue().asText());
        }
        return new Listed(listed, aliases);
    }

    private void warnOfUnknownPool(List<String> pools) {
        boolean isUnknown = options.pool != null && !pools.isEmpty() && !pools.contains(options.pool);
        if (!wasPoolUnknown.getAndSet(isUnknown) && isUnknown) {
            Reloading.LOG.log(
                    Level.WARNING,
                    "no node is in pool \"" + options.pool + "\", so requests go to the given addresses; the pools are "
                            + new TreeSet<>(pools));
        }
    }

    private <T> CompletableFuture<T> call(Call.Policy policy, Request<T> request) {
        return new Call<>(transport, policy, request, null, REQUEST_NS).start();
    }

    private Call.Policy only(Endpoint endpoint, Credentials credentials) {
        return new Call.Policy(
                Nodes.of(Set.of(endpoint.url), transport.resolver), credentials, new HedgeBudget(0), REQUEST_NS);
    }
}
