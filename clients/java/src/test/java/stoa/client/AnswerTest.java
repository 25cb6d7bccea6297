package stoa.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.Optional;
import java.util.stream.IntStream;
import org.apache.arrow.memory.OutOfMemoryException;
import org.apache.arrow.memory.RootAllocator;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;

class AnswerTest {
    @AutoClose
    private final RootAllocator allocator = new RootAllocator();

    @Test
    void eachValueHasItsStatusAndAgeUntilTheAnswerIsClosed() throws IOException {
        Column units;
        try (Answer answer = Answer.decode(MockNode.arrow(0, 0, 1, 2, 3, 4), 6, allocator)) {
            units = answer.column("units");
            assertArrayEquals(
                    Status.values(),
                    IntStream.range(0, 6).mapToObj(units::status).toArray());
            assertFalse(answer.isComplete());
            assertEquals(Optional.of(Instant.EPOCH.plusNanos(8_000)), units.eventTime(0));
            assertEquals(Optional.of(Duration.ofNanos(9_000)), units.age(0));
            assertEquals(Optional.empty(), units.age(5));
            assertEquals(-1, units.getLong(1, -1));
            assertThrows(IndexOutOfBoundsException.class, () -> units.get(6));
        }
        assertThrows(IllegalStateException.class, () -> units.get(0));
    }

    @Test
    void aBatchThatIsCutAnywhereIsRefusedAndHoldsNoMemory() throws IOException {
        byte[] whole = MockNode.arrow(0);
        for (int length = 0; length < whole.length - 8; length++) {
            byte[] cut = Arrays.copyOf(whole, length);
            assertThrows(IOException.class, () -> Answer.decode(cut, 1, allocator));
        }
    }

    @Test
    void aFullAllocatorIsNotBlamedOnTheNode() {
        allocator.setLimit(8);
        assertThrows(OutOfMemoryException.class, () -> Answer.decode(MockNode.arrow(0), 1, allocator));
    }
}
