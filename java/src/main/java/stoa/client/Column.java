package stoa.client;

import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.IntStream;
import org.apache.arrow.vector.DateDayVector;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.TimeStampVector;
import org.apache.arrow.vector.VarCharVector;
import org.apache.arrow.vector.complex.ListVector;
import org.apache.arrow.vector.types.Types.MinorType;
import org.apache.arrow.vector.types.pojo.ArrowType;
import stoa.client.Layout.Slot;

/** One feature for all rows, valid until its answer is closed. A getter of the wrong type throws ClassCastException. */
public final class Column {
    private final Answer answer;
    private final Batch batch;
    private final Slot slot;
    private final Group group;
    private volatile FieldVector vector;

    Column(Answer answer, Batch batch, Slot slot, Group group) {
        this.answer = answer;
        this.batch = batch;
        this.slot = slot;
        this.group = group;
    }

    public String name() {
        return slot.field().getName();
    }

    /** Such as {@code shop/products@1}. */
    public String group() {
        return group.name();
    }

    /** The values, null where there is none. The answer owns them. */
    public FieldVector vector() {
        answer.checkOpen();
        if (vector == null) {
            synchronized (this) {
                if (vector == null) {
                    vector = answer.load(slot);
                }
            }
        }
        return vector;
    }

    public Status status(int row) {
        Status status = group.status(batch, checked(row));
        return status == Status.PRESENT && batch.isNull(slot, row) ? Status.NULL : status;
    }

    /** How far the row may be behind its leader, if that is known. */
    public Optional<Duration> age(int row) {
        return micros(group.agesUs(), row);
    }

    /** Empty without a row. */
    public Optional<Instant> eventTime(int row) {
        return micros(group.eventTimesUs(), row).map(Instant.EPOCH::plus);
    }

    /** An integer of any width, without boxing. */
    public long getLong(int row, long otherwise) {
        expect(isInteger(), "an integer");
        return batch.isNull(slot, checked(row)) ? otherwise : batch.integer(slot, row);
    }

    /** A Float32 or Float64, without boxing. */
    public double getDouble(int row, double otherwise) {
        expect(isFloat(), "a float");
        return batch.isNull(slot, checked(row)) ? otherwise : batch.floating(slot, row);
    }

    /**
     * A copy that outlives the answer, or null: Boolean, Byte, Short, Integer, Long, Float, Double, BigDecimal,
     * LocalDate, Instant, String (also for Json), byte[], a List for an Array, float[] for a FixedArray.
     */
    public Object get(int row) {
        if (slot.type() == MinorType.FIXED_SIZE_LIST) {
            return batch.isNull(slot, checked(row)) ? null : items(row);
        }
        return value(vector(), checked(row));
    }

    /** The number of floats per row that {@link #fill} writes: the length of a FixedArray, and otherwise 1. */
    public int width() {
        return slot.width();
    }

    /**
     * Copies the value of each row to {@code into[offset + row * stride]}. Numbers are rounded to the nearest float, a
     * Bool becomes 0 or 1, and a FixedArray takes {@link #width} places.
     *
     * @param missing replaces null, whatever its {@link #status}
     * @throws StoaException.Unavailable if the answer is incomplete, unless the read was {@link Read#partial}
     * @throws ClassCastException if the feature has another type
     * @throws IndexOutOfBoundsException if the array or the stride is too small
     */
    public void fill(float[] into, int offset, int stride, float missing) {
        answer.checkOpen();
        answer.checkMayFill();
        int rows = answer.rows(), width = width();
        boolean isWhole = isInteger() || slot.type() == MinorType.BIT;
        boolean isDecimal = slot.type() == MinorType.DECIMAL;
        expect(isFloat() || isWhole || isDecimal || slot.type() == MinorType.FIXED_SIZE_LIST, "numeric");
        if (stride < width) {
            throw new IndexOutOfBoundsException(
                    "the stride is " + stride + ", but each row takes " + width + " floats");
        }
        if (rows > 0) {
            Objects.checkFromIndexSize(offset, (rows - 1L) * stride + width, into.length);
        }
        if (isDecimal) {
            for (int row = 0; row < rows; row++) {
                into[offset + row * stride] = get(row) instanceof BigDecimal value ? value.floatValue() : missing;
            }
        } else {
            batch.fill(slot, into, offset, stride, missing);
        }
    }

    private float[] items(int row) {
        float[] items = new float[width()];
        for (int item = 0; item < items.length; item++) {
            items[item] = (float) batch.floating(slot.items(), row * items.length + item);
        }
        return items;
    }

    private boolean isInteger() {
        return slot.field().getType() instanceof ArrowType.Int;
    }

    private boolean isFloat() {
        return slot.type() == MinorType.FLOAT4 || slot.type() == MinorType.FLOAT8;
    }

    private void expect(boolean matches, String kind) {
        if (!matches) {
            throw new ClassCastException(name() + " has type " + slot.field().getType() + ", which is not " + kind);
        }
    }

    private Optional<Duration> micros(Slot of, int row) {
        return batch.isNull(of, checked(row))
                ? Optional.empty()
                : Optional.of(Duration.of(batch.integer(of, row), ChronoUnit.MICROS));
    }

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
            default -> of.getObject(at);
        };
    }

    private static List<Object> items(ListVector lists, int at) {
        return IntStream.range(lists.getElementStartIndex(at), lists.getElementEndIndex(at))
                .mapToObj(item -> value(lists.getDataVector(), item))
                .toList();
    }
}
