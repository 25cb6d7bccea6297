package stoa.client;

import java.util.Objects;
import java.util.stream.IntStream;
import org.apache.arrow.vector.BigIntVector;
import org.apache.arrow.vector.TimeStampVector;
import org.apache.arrow.vector.TinyIntVector;
import org.apache.arrow.vector.VectorSchemaRoot;

/** What the features of one group share in an answer: docs/guides/http.md has the layout. */
record Group(String name, TinyIntVector statuses, TimeStampVector eventTimesUs, BigIntVector agesUs) {
    static Group of(String name, int number, VectorSchemaRoot batch) {
        return new Group(
                name,
                (TinyIntVector) Objects.requireNonNull(batch.getVector("stoa.status." + number)),
                (TimeStampVector) Objects.requireNonNull(batch.getVector("stoa.event_time." + number)),
                (BigIntVector) Objects.requireNonNull(batch.getVector("stoa.age_us." + number)));
    }

    /** The status of a newer node counts as unavailable. */
    Status status(int row) {
        return switch (statuses.get(row)) {
            case 0 -> Status.PRESENT;
            case 1 -> Status.NOT_FOUND;
            case 2 -> Status.EXPIRED;
            case 3 -> Status.STALE;
            default -> Status.UNAVAILABLE;
        };
    }

    boolean isComplete() {
        return IntStream.range(0, statuses.getValueCount()).noneMatch(row -> status(row) == Status.UNAVAILABLE);
    }
}
