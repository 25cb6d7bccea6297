package stoa.client;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;

/**
 * Reads and writes from one address, for tests/java/test_java_scaling.py. It reports its counts for each line of input,
 * and exits at the first failed read. Arguments: URL, CA file, a reader's key and a writer's key.
 */
final class Traffic {
    private static final int ROWS = 20;
    private static final Duration DEADLINE = Duration.ofSeconds(10);
    private static final Read READ =
            Read.view("lab/counts@1").keys("id", LongStream.range(0, ROWS).toArray());
    private static final AtomicLong reads = new AtomicLong(), written = new AtomicLong(), unknown = new AtomicLong();

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var builder = StoaClient.builder().discover(arguments[0]).zone("a").tls(Pem.context(Path.of(arguments[1])));
        StoaClient reader = builder.key(arguments[2]).build(),
                writer = builder.key(arguments[3]).build();
        repeat(() -> read(reader), 30);
        repeat(() -> read(reader), 40);
        repeat(() -> write(writer), 100);
        var input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            var report =
                    Map.of("nodes", reader.discoveredNodes(), "reads", reads, "written", written, "unknown", unknown);
            System.out.println(new String(Json.encode(report)));
        }
        System.exit(0);
    }

    private static void read(StoaClient client) {
        try (Answer answer = client.read(READ, DEADLINE)) {
            for (int row = 0; row < ROWS; row++) {
                if (answer.column("n").getLong(row, -1) != row) {
                    throw new AssertionError(
                            "row " + row + " is " + answer.column("n").status(row));
                }
            }
            reads.incrementAndGet();
        }
    }

    /** Each event has its own key, and is repeated until it may have been written. */
    private static void write(StoaClient client) {
        var event = Map.of("id", ROWS + written.get() + unknown.get(), "n", 1, "at", Instant.now());
        try {
            client.write(Write.rows("lab/events@1", List.of(event)), DEADLINE);
            written.incrementAndGet();
        } catch (OutcomeUnknownException error) {
            unknown.incrementAndGet();
        } catch (StoaException notWritten) {
            System.err.println(notWritten);
        }
    }

    private static void repeat(Runnable step, long pauseMs) {
        Runnable loop = () -> {
            while (true) {
                step.run();
                LockSupport.parkNanos(pauseMs * 1_000_000);
            }
        };
        new Thread(loop).start();
    }
}
