package stoa.client.micrometer;

import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.micrometer.core.instrument.Timer;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import stoa.client.CallReport;
import stoa.client.CallReport.Operation;
import stoa.client.CallReport.Outcome;
import stoa.client.FeatureLogger;
import stoa.client.RowWriter;
import stoa.client.StoaListener;

/**
 * Records a client's metrics in a Micrometer registry. It needs {@code io.micrometer:micrometer-core}, which the client
 * does not bring. Clients that share a registry must share the listener, because a gauge has only one source.
 */
public final class MicrometerListener implements StoaListener {
    private record Key(Operation operation, String name, Outcome outcome) {}

    private record Meters(Timer calls, Counter attempts, Counter hedges, Counter failovers) {}

    /** Beyond this many, such as after many wrong names, the meters are looked up in the registry again. */
    private static final int CACHED_MAX = 4_096;

    private final MeterRegistry registry;
    private final Map<Key, Meters> cached = new ConcurrentHashMap<>();
    private final Set<RowWriter> writers = ConcurrentHashMap.newKeySet();
    private final Set<String> groupsWithGauge = ConcurrentHashMap.newKeySet();

    public MicrometerListener(MeterRegistry registry) {
        this.registry = Objects.requireNonNull(registry, "registry");
    }

    @Override
    public void onCall(CallReport call) {
        if (cached.size() > CACHED_MAX) {
            cached.clear();
        }
        Meters meters = cached.computeIfAbsent(new Key(call.operation(), call.name(), call.outcome()), this::register);
        meters.attempts.increment(call.attempts());
        meters.hedges.increment(call.hedges());
        meters.failovers.increment(call.failovers());
        meters.calls.record(call.latency());
    }

    @Override
    public void onWriterOpened(RowWriter writer) {
        String group = writer.group();
        writers.add(writer);
        if (groupsWithGauge.add(group)) {
            Gauge.builder("stoa.client.buffer.size", () -> bufferedBytes(group))
                    .baseUnit("bytes")
                    .tag("name", group)
                    .register(registry);
        }
        // An alert on an increase misses the first value of a new series.
        onRowsFailed(writer, 0);
    }

    @Override
    public void onWriterClosed(RowWriter writer) {
        writers.remove(writer);
    }

    @Override
    public void onRowsWritten(RowWriter writer, int rows) {
        countRows(writer, "written", rows);
    }

    @Override
    public void onRowsFailed(RowWriter writer, int rows) {
        countRows(writer, "failed", rows);
    }

    @Override
    public void onRowsLogged(FeatureLogger logger, long written, long dropped, long skipped) {
        Map.of("written", written, "dropped", dropped, "skipped", skipped)
                .forEach((outcome, rows) -> registry.counter(
                                "stoa.client.log.rows", "name", logger.view(), "outcome", outcome)
                        .increment(rows));
    }

    private void countRows(RowWriter writer, String outcome, int rows) {
        registry.counter("stoa.client.buffer.rows", "name", writer.group(), "outcome", outcome)
                .increment(rows);
    }

    private long bufferedBytes(String group) {
        return writers.stream()
                .filter(writer -> writer.group().equals(group))
                .mapToLong(RowWriter::bufferedBytes)
                .sum();
    }

    private Meters register(Key key) {
        Tags tags = Tags.of("operation", lowerCase(key.operation), "name", key.name);
        return new Meters(
                registry.timer("stoa.client.calls", tags.and("outcome", lowerCase(key.outcome))),
                registry.counter("stoa.client.attempts", tags),
                registry.counter("stoa.client.hedges", tags),
                registry.counter("stoa.client.failovers", tags));
    }

    private static String lowerCase(Enum<?> constant) {
        return constant.name().toLowerCase(Locale.ROOT);
    }
}
