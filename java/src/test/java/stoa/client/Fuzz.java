package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.arrow.memory.RootAllocator;

/** Seeded mutation fuzzing. The properties stoa.fuzz.seed and stoa.fuzz.runs select other inputs. */
final class Fuzz {
    static final int RUNS = Integer.getInteger("stoa.fuzz.runs", 5_000);
    private static final byte[] SPECIAL = {0, 1, 8, -1, 127, -128, '\r', '\n', ':', ';', ' ', '-', '0', '9', 'f'};

    final Random random = new Random(Long.getLong("stoa.fuzz.seed", 1));

    byte[] mutate(byte[] valid) {
        byte[] bytes = valid.clone();
        for (int n = random.nextInt(3); n >= 0; n--) {
            int at = random.nextInt(bytes.length), from = random.nextInt(bytes.length);
            switch (random.nextInt(8)) {
                case 0 -> bytes = Arrays.copyOf(bytes, at + 1);
                case 1 -> System.arraycopy(bytes, from, bytes, at, Math.min(16, bytes.length - Math.max(at, from)));
                case 2, 3, 4 -> bytes[at] = SPECIAL[random.nextInt(SPECIAL.length)];
                default -> bytes[at] ^= (byte) (1 << random.nextInt(8));
            }
        }
        return bytes;
    }

    /** Each mutation must be refused or be fully readable, and must leave no memory behind. */
    void answers(byte[] valid, int rows) {
        int refused = 0;
        var layout = new AtomicReference<Layout>();
        try (var allocator = new RootAllocator(1 << 20)) {
            for (int run = 0; run < RUNS; run++) {
                try (Answer answer = Answer.decode(ByteBuffer.wrap(mutate(valid)), rows, allocator, layout)) {
                    for (Column column : answer.columns()) {
                        assertEquals(rows, column.vector().getValueCount());
                        for (int row = 0; row < rows; row++) {
                            column.status(row);
                            column.age(row);
                            column.eventTime(row);
                            column.get(row);
                        }
                    }
                } catch (IOException malformed) {
                    refused++;
                }
            }
        }
        assertTrue(refused > 0 && refused < RUNS);
    }
}
