import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.LongBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import stoa.client.Answer;
import stoa.client.FeatureLogger;
import stoa.client.LogEntry;
import stoa.client.Pem;
import stoa.client.Read;
import stoa.client.StoaClient;

/** The Java ranker of the sales day. It reads, logs and records; rankers.py describes its arguments and files. */
final class Ranker {
    private static final Duration DEADLINE = Duration.ofSeconds(2);
    private static final int WARM_UP_READS = 100;
    private static final int SHOWN_EVERY = 5;
    /** Reads that are not yet recorded. Beyond this, new ones are sent late, which counts as latency. */
    private static final int PENDING_MAX = 16_384;

    private static final BlockingQueue<CompletableFuture<byte[]>> pending = new ArrayBlockingQueue<>(PENDING_MAX);
    private static volatile long intervalUs;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        int candidates = Integer.parseInt(arguments[1]), features = Integer.parseInt(arguments[2]);
        LongBuffer requests = ByteBuffer.wrap(Files.readAllBytes(Path.of(arguments[3])))
                .order(ByteOrder.LITTLE_ENDIAN)
                .asLongBuffer();
        try (StoaClient client = connect();
                FeatureLogger logger = client.logger(arguments[0])) {
            Thread recorder = new Thread(() -> save(Path.of(arguments[4])));
            recorder.start();
            warmUp(client, Read.view(arguments[0]).key("customer_id", 0).keys("product_id", new long[candidates]));
            followIntervals();
            for (long dueUs = nowUs(); intervalUs > 0; dueUs += intervalUs) {
                long customer = (requests.hasRemaining() ? requests : requests.rewind()).get();
                long[] products = new long[candidates];
                requests.get(products);
                Read read = Read.view(arguments[0])
                        .key("customer_id", customer < 0 ? null : customer)
                        .keys("product_id", products);
                while (nowUs() < dueUs) {
                    LockSupport.parkNanos((dueUs - nowUs()) * 1_000);
                }
                pending.put(record(client, logger, read, new float[candidates * features], dueUs));
            }
            pending.put(CompletableFuture.completedFuture(null));
            recorder.join();
            var counts = logger.flush();
            System.err.println(counts);
            System.out.println(counts.dropped());
        }
    }

    private static StoaClient connect() throws Exception {
        return StoaClient.builder()
                .discover(System.getenv("STOA_URL"))
                .zone(System.getenv("STOA_ZONE"))
                .tls(Pem.context(Path.of(System.getenv("STOA_CERTS"), "ca.pem")))
                .key(System.getenv("STOA_API_KEY"))
                .build();
    }

    /** As the client's manual advises. A cold JVM would open a connection for each read, and fall further behind. */
    private static void warmUp(StoaClient client, Read read) {
        for (int n = 0; n < WARM_UP_READS; n++) {
            client.read(read, Duration.ofSeconds(30)).close();
        }
    }

    private static void followIntervals() throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        intervalUs = Long.parseLong(input.readLine());
        Runnable follow = () -> {
            input.lines().forEach(line -> intervalUs = Long.parseLong(line));
            intervalUs = 0;
        };
        new Thread(follow).start();
    }

    private static CompletableFuture<byte[]> record(
            StoaClient client, FeatureLogger logger, Read read, float[] matrix, long dueUs) {
        long sentUs = nowUs();
        String requestId = "Java-" + dueUs;
        var filled = client.readAsync(read, DEADLINE).thenAccept(answer -> {
            try (answer) {
                answer.fill(matrix, Float.NaN);
                logger.log(answer, LogEntry.of(requestId).shown(shown(answer.rows())));
            }
        });
        return filled.handle((nothing, error) -> {
            ByteBuffer record = ByteBuffer.allocate(40 + 4 * matrix.length).order(ByteOrder.LITTLE_ENDIAN);
            record.putLong(dueUs).putLong(sentUs).putLong(nowUs()).putLong(error == null ? 0 : 1);
            record.putLong(error == null && logger.samples(requestId) ? 1 : 0);
            if (error != null) {
                System.err.println("the read at " + sentUs + " failed: " + error);
                Arrays.fill(matrix, Float.NaN);
            }
            record.asFloatBuffer().put(matrix);
            return record.array();
        });
    }

    private static int[] shown(int candidates) {
        return IntStream.iterate(0, row -> row < candidates, row -> row + SHOWN_EVERY)
                .toArray();
    }

    private static void save(Path path) {
        try (var file = new BufferedOutputStream(Files.newOutputStream(path))) {
            for (byte[] record; (record = pending.take().join()) != null; ) {
                file.write(record);
            }
        } catch (IOException | InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static long nowUs() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
