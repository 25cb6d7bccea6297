package stoa.client;

import java.util.stream.IntStream;
import stoa.client.Layout.Slot;

/** What the features of one group share in an answer: docs/guides/http.md has the layout. */
record Group(String name, Slot statuses, Slot eventTimesUs, Slot agesUs) {
    /** The status of a newer node counts as unavailable. */
    Status status(Batch batch, int row) {
        return switch ((int) batch.integer(statuses, row)) {
            case 0 -> Status.PRESENT;
            case 1 -> Status.NOT_FOUND;
            case 2 -> Status.EXPIRED;
            case 3 -> Status.STALE;
            default -> Status.UNAVAILABLE;
        };
    }

    boolean isComplete(Batch batch, int rows) {
        return IntStream.range(0, rows).noneMatch(row -> status(batch, row) == Status.UNAVAILABLE);
    }
}
