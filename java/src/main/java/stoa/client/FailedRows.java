package stoa.client;

import java.util.List;
import java.util.Map;

/** Rows or deletes that a {@link RowWriter} has given up on. {@link RowWriter#retry} adds them again. */
public final class FailedRows {
    final RowBatch batch;
    private final RuntimeException error;

    FailedRows(RowBatch batch, RuntimeException error) {
        this.batch = batch;
        this.error = error;
    }

    public int size() {
        return batch.rows().size();
    }

    /** The rows, or the keys to delete, as in JSON: times are strings, Binary is hexadecimal, fractions are BigDecimal. */
    public List<Map<String, Object>> rows() {
        return batch.rows().stream()
                .map(row -> Write.convert(Json.parseRow(row), (name, value) -> Json.withHex(value)))
                .toList();
    }

    public boolean isDelete() {
        return batch.header().isDelete();
    }

    /** Usually a {@link StoaException} or an {@link OutcomeUnknownException}. */
    public RuntimeException error() {
        return error;
    }

    /** Whether some of the rows were or will be applied, for all that the client knows. */
    public boolean mayBeWritten() {
        return error instanceof OutcomeUnknownException;
    }

    @Override
    public String toString() {
        return size() + (isDelete() ? " deletes: " : " rows: ") + error.getMessage();
    }
}
