package stoa.client;

import com.sun.management.ThreadMXBean;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.function.Function;
import java.util.stream.LongStream;

/**
 * The client side of benches/python/java_reads.py. For each count on its input, it makes that many reads and prints the
 * CPU microseconds and allocated bytes per read, over all Java threads. It uses only API that every release has.
 * Arguments: URL, CA file and API key.
 */
final class ReadCost {
    private static final int ROWS = 100, FEATURES = 48, KEYS = 1_000;
    private static final ThreadMXBean THREADS = (ThreadMXBean) ManagementFactory.getThreadMXBean();

    public static void main(String[] arguments) throws Exception {
        var builder = StoaClient.builder().node(arguments[0], "a").tls(Pem.context(Path.of(arguments[1])));
        var input = new BufferedReader(new InputStreamReader(System.in));
        var random = new Random(1);
        float[] matrix = new float[ROWS * FEATURES];
        try (var client = builder.key(arguments[2]).build()) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                int reads = Integer.parseInt(line);
                var cpuNs = perThread(THREADS::getThreadCpuTime);
                var bytes = perThread(THREADS::getThreadAllocatedBytes);
                for (int n = 0; n < reads; n++) {
                    read(client, random.longs(ROWS, 0, KEYS).toArray(), matrix);
                }
                double cpuUs = since(cpuNs, THREADS::getThreadCpuTime) / 1e3;
                System.out.println(cpuUs / reads + " " + since(bytes, THREADS::getThreadAllocatedBytes) / reads);
            }
        }
    }

    private static void read(StoaClient client, long[] keys, float[] matrix) {
        try (Answer answer = client.read(Read.view("lab/wide@1").keys("id", keys), Duration.ofSeconds(30))) {
            List<Column> columns = answer.columns();
            for (int at = 0; at < FEATURES; at++) {
                Column column = columns.get(at);
                for (int row = 0; row < ROWS; row++) {
                    float value = at % 2 == 0 ? column.getLong(row, -1) : (float) column.getDouble(row, -1);
                    if (value != keys[row] + at) {
                        throw new AssertionError("wrong value of " + column.name());
                    }
                    matrix[row * FEATURES + at] = value;
                }
            }
        }
    }

    private static Map<Long, Long> perThread(Function<Long, Long> counter) {
        Map<Long, Long> counts = new HashMap<>();
        LongStream.of(THREADS.getAllThreadIds()).forEach(id -> counts.put(id, counter.apply(id)));
        return counts;
    }

    private static long since(Map<Long, Long> before, Function<Long, Long> counter) {
        return LongStream.of(THREADS.getAllThreadIds())
                .map(id -> Math.max(0, counter.apply(id) - before.getOrDefault(id, 0L)))
                .sum();
    }
}
