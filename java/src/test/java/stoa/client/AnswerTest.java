package stoa.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.apache.arrow.memory.OutOfMemoryException;
import org.apache.arrow.memory.RootAllocator;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;

class AnswerTest {
    private final AtomicReference<Layout> layout = new AtomicReference<>();

    @AutoClose
    private final RootAllocator allocator = new RootAllocator();

    @Test
    void eachValueHasItsStatusAndAgeUntilTheAnswerIsClosed() throws IOException {
        Column units;
        try (Answer answer = decode(MockNode.arrow(0, 0, 1, 2, 3, 4), 6)) {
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
            assertThrows(IOException.class, () -> decode(cut, 1));
        }
    }

    @Test
    void aFullAllocatorIsNotBlamedOnTheNode() {
        allocator.setLimit(8);
        assertThrows(OutOfMemoryException.class, () -> decode(MockNode.arrow(0), 1));
    }

    @Test
    void aShortValueBufferIsRefusedInsteadOfReadingItsNeighbor() throws IOException {
        byte[] body = MockNode.arrow(0, 0, 0);
        // The values of the first column: offset 8, length 24.
        String entry = "\10" + "\0".repeat(7) + "\30" + "\0".repeat(7);
        body[new String(body, StandardCharsets.ISO_8859_1).indexOf(entry) + 8] = 16;
        String message = assertThrows(IOException.class, () -> decode(body, 3)).getMessage();
        assertTrue(message.contains("a value buffer is too short"), message);
    }

    @Test
    void mutatedResponsesAreRefusedOrReadable() throws IOException {
        new Fuzz().answers(MockNode.arrow(0, 1, 4), 3);
    }

    @Test
    void aChangedSchemaIsNoticedAndAnswersDoNotShareTheResponseBuffer() throws IOException {
        byte[] body = MockNode.arrow(0);
        try (Answer before = decode(body, 1)) {
            body[new String(body, StandardCharsets.ISO_8859_1).indexOf("units")] = 'k';
            try (Answer after = decode(body, 1)) {
                Arrays.fill(body, (byte) 0);
                assertEquals(7L, before.column("units").get(0));
                assertEquals(7L, after.column("knits").get(0));
            }
        }
    }

    @Test
    void anIncompleteAnswerFillsNothingUnlessTheReadAllowsPartialResults() throws IOException {
        byte[] body = MockNode.arrow(0, 4);
        float[] floats = new float[2];
        try (Answer answer = decode(body, 2)) {
            assertThrows(StoaException.Unavailable.class, () -> answer.fill(floats, -1));
            assertArrayEquals(new float[2], floats);
        }
        var origin = new Answer.Origin(
                "", new byte[0], 0, Read.view("a/b@1").partial().key("id", 1).isPartial);
        try (Answer answer = Answer.decode(origin, ByteBuffer.wrap(body), 2, allocator, new AtomicReference<>())) {
            answer.fill(floats, -1);
            assertArrayEquals(new float[] {7, -1}, floats);
        }
    }

    @Test
    void fillWritesOnlyItsOwnPlaces() throws IOException {
        try (Answer answer = decode(MockNode.arrow(0, 1), 2)) {
            float[] floats = new float[4];
            Column units = answer.column("units");
            assertThrows(IndexOutOfBoundsException.class, () -> units.fill(floats, 2, 2, -1));
            assertThrows(IndexOutOfBoundsException.class, () -> units.fill(floats, 0, 0, -1));
            assertThrows(ClassCastException.class, () -> units.getDouble(0, 0));
            units.fill(floats, 1, 2, -1);
            assertArrayEquals(new float[] {0, 7, 0, -1}, floats);
        }
    }

    private Answer decode(byte[] body, int rows) throws IOException {
        return Answer.decode(ByteBuffer.wrap(body), rows, allocator, layout);
    }
}
