package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/**
 * The rows that a delete has left because they are dated in the future. Older nodes do not report them.
 *
 * @param rows their indexes in the request
 * @param time the latest of their event times, or null if the node could not look it up
 */
record FutureRows(List<Integer> rows, String time) {
    static final FutureRows NONE = new FutureRows(List.of(), null);

    private static final int CONFLICT_NUMBER = 3011;

    static FutureRows of(JsonNode written) {
        List<Integer> rows = new ArrayList<>();
        written.path("future_rows").forEach(row -> rows.add(row.asInt()));
        return new FutureRows(rows, written.path("future_time").textValue());
    }

    /** The deletes of a request that these rows have outlasted. */
    FailedRows in(RowBatch deletes) {
        String detail = rows.size() + " of the rows are newer than the delete and were kept; delete them with "
                + (time == null ? "a later `at`" : "`at` set to " + time);
        var error = new StoaException.Rejected(new Problem(409, "Conflict", CONFLICT_NUMBER, detail, Duration.ZERO));
        List<byte[]> keys = rows.stream().map(deletes.rows()::get).toList();
        return new FailedRows(new RowBatch(deletes.header(), keys), error);
    }
}
