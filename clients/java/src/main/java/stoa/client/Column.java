package stoa.client;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.IntStream;
import org.apache.arrow.vector.BaseIntVector;
import org.apache.arrow.vector.DateDayVector;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.Float4Vector;
import org.apache.arrow.vector.FloatingPointVector;
import org.apache.arrow.vector.TimeStampVector;
import org.apache.arrow.vector.VarCharVector;
import org.apache.arrow.vector.complex.FixedSizeListVector;
import org.apache.arrow.vector.complex.ListVector;

/** One feature for all rows, valid until its answer is closed. A getter of the wrong type throws ClassCastException. */
public final class Column {
    private final Answer answer;
    private final FieldVector vector;
    private final Group group;

    Column(Answer answer, FieldVector vector, Group group) {
        this.answer = answer;
        this.vector = vector;
        this.group = group;
    }

    public String name() {
        return vector.getName();
    }

    /** Such as {@code shop/products@1}. */
    public String group() {
        return group.name();
    }

    /** The values, null where there is none. The answer owns them. */
    public FieldVector vector() {
        answer.checkOpen();
        return vector;
    }

    public Status status(int row) {
        Status status = group.status(checked(row));
        return status == Status.PRESENT && vector.isNull(row) ? Status.NULL : status;
    }

    /** How far the row may be behind its leader, if that is known. */
    public Optional<Duration> age(int row) {
        return Optional.ofNullable(group.agesUs().getObject(checked(row)))
                .map(us -> Duration.of(us, ChronoUnit.MICROS));
    }

    /** Empty without a row. */
    public Optional<Instant> eventTime(int row) {
        return Optional.ofNullable((Instant) value(group.eventTimesUs(), checked(row)));
    }

    /** An integer of any width, without boxing. */
    public long getLong(int row, long otherwise) {
        var integers = (BaseIntVector) vector;
        return vector.isNull(checked(row)) ? otherwise : integers.getValueAsLong(row);
    }

    /** A Float32 or Float64, without boxing. */
    public double getDouble(int row, double otherwise) {
        var floats = (FloatingPointVector) vector;
        return vector.isNull(checked(row)) ? otherwise : floats.getValueAsDouble(row);
    }

    /**
     * A copy that outlives the answer, or null: Boolean, Byte, Short, Integer, Long, Float, Double, BigDecimal,
     * LocalDate, Instant, String (also for Json), byte[], a List for an Array, float[] for a FixedArray.
     */
    public Object get(int row) {
        return value(vector, checked(row));
    }

    /** Arrow checks against the size of its buffers, which are padded. */
    private int checked(int row) {
        answer.checkOpen();
        return Objects.checkIndex(row, answer.rows());
    }

    private static Object value(FieldVector of, int at) {
        if (of.isNull(at)) {
            return null;
        }
        return switch (of.getMinorType()) {
            case VARCHAR -> new String(((VarCharVector) of).get(at), StandardCharsets.UTF_8);
            case DATEDAY -> LocalDate.ofEpochDay(((DateDayVector) of).get(at));
            case TIMESTAMPMICROTZ -> Instant.EPOCH.plus(((TimeStampVector) of).get(at), ChronoUnit.MICROS);
            case LIST -> items((ListVector) of, at);
            case FIXED_SIZE_LIST -> floats((FixedSizeListVector) of, at);
            default -> of.getObject(at);
        };
    }

    private static List<Object> items(ListVector lists, int at) {
        return IntStream.range(lists.getElementStartIndex(at), lists.getElementEndIndex(at))
                .mapToObj(item -> value(lists.getDataVector(), item))
                .toList();
    }

    private static float[] floats(FixedSizeListVector lists, int at) {
        var all = (Float4Vector) lists.getDataVector();
        float[] floats = new float[lists.getListSize()];
        for (int item = 0; item < floats.length; item++) {
            floats[item] = all.get(at * floats.length + item);
        }
        return floats;
    }
}
