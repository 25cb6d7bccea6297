package stoa.client;

import java.io.ByteArrayOutputStream;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.List;
import java.util.Set;

/** Rows that can share a request, each as a JSON object. */
record RowBatch(Header header, List<byte[]> rows) {
    /**
     * What the rows of a request must have in common.
     *
     * @param columns null for deletes
     * @param at the event time of deletes, or null for the node's time
     * @param calledNs if {@code at} is from the local clock, the value of {@link System#nanoTime} then; otherwise null
     * @param isAsOfNow whether the writer has chosen {@code at}, so that no row is meant to stay
     */
    record Header(String group, Set<String> columns, Instant at, Long calledNs, boolean isAsOfNow) {
        Header(String group, Set<String> columns, Instant at) {
            this(group, columns, at, null, false);
        }

        boolean isDelete() {
            return columns == null;
        }
    }

    RowBatch slice(int from, int to) {
        return new RowBatch(header, List.copyOf(rows.subList(from, to)));
    }

    Write toWrite() {
        var json = new ByteArrayOutputStream();
        String start = header.at == null ? "{\"rows\":[" : "{\"at\":\"" + header.at + "\",\"rows\":[";
        json.writeBytes(start.getBytes(StandardCharsets.US_ASCII));
        for (int at = 0; at < rows.size(); at++) {
            json.writeBytes(rows.get(at));
            json.write(at + 1 < rows.size() ? ',' : ']');
        }
        json.write('}');
        var operation = header.isDelete() ? CallReport.Operation.DELETE : CallReport.Operation.WRITE;
        return new Write(header.group, operation, rows.size(), json.toByteArray());
    }
}
