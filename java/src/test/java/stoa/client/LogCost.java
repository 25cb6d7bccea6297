package stoa.client;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.time.Duration;
import java.util.Random;
import java.util.stream.IntStream;
import java.util.stream.LongStream;

/**
 * The client side of benches/python/java_logging.py. Each line of input has a number of reads, and how many rows of each
 * to log. It prints the CPU microseconds per read, over all Java threads. Arguments: URL and API key.
 */
final class LogCost {
    private static final String VIEW = "lab/wide@1";
    private static final int ROWS = 100, FEATURES = 48, KEYS = 1_000;
    private static final ThreadMXBean THREADS = ManagementFactory.getThreadMXBean();

    public static void main(String[] arguments) throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        var random = new Random(1);
        float[] matrix = new float[ROWS * FEATURES], scores = new float[ROWS];
        try (var client = StoaClient.builder()
                        .node(arguments[0], "a")
                        .key(arguments[1])
                        .build();
                FeatureLogger logger = client.logger(VIEW)) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                int reads = Integer.parseInt(line.split(" ")[0]), logged = Integer.parseInt(line.split(" ")[1]);
                int[] shown =
                        IntStream.range(0, logged).map(at -> ROWS - 1 - at).toArray();
                long startNs = cpuNs();
                for (int n = 0; n < reads; n++) {
                    Read read = Read.view(VIEW)
                            .keys("id", random.longs(ROWS, 0, KEYS).toArray());
                    try (Answer answer = client.read(read, Duration.ofSeconds(30))) {
                        answer.fill(matrix, Float.NaN);
                        if (logged > 0) {
                            LogEntry entry =
                                    LogEntry.of("request-" + n).model("m@1").prediction("prediction", scores);
                            logger.log(answer, logged == ROWS ? entry : entry.shown(shown));
                        }
                    }
                }
                if (logger.flush().dropped() > 0) {
                    throw new AssertionError(logger.counts());
                }
                System.out.println((cpuNs() - startNs) / 1e3 / reads);
            }
        }
    }

    private static long cpuNs() {
        return LongStream.of(THREADS.getAllThreadIds())
                .map(id -> Math.max(0, THREADS.getThreadCpuTime(id)))
                .sum();
    }
}
