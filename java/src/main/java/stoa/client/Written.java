package stoa.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The result of a write or delete, which is durable in at least two zones. */
public final class Written {
    final FutureRows futureRows;
    private final int applied;
    private final String position;
    private final List<Integer> older = new ArrayList<>();
    private final Map<String, Long> warnings = new LinkedHashMap<>();

    private Written(JsonNode body) {
        futureRows = FutureRows.of(body);
        applied = body.path("applied").asInt();
        position = body.path("position").asText();
        body.path("older").forEach(row -> older.add(row.asInt()));
        for (JsonNode check : body.path("warnings")) {
            warnings.put(check.path("name").asText(), check.path("failed").asLong());
        }
    }

    /** The number of rows applied. */
    public int applied() {
        return applied;
    }

    /** The indexes of rows that were ignored because a newer event, or one with the same event ID, exists. */
    public List<Integer> older() {
        return Collections.unmodifiableList(older);
    }

    /** Pass it to {@link Read#atLeast} to read this write. */
    public String position() {
        return position;
    }

    /** For each data quality check that written rows failed, their number. */
    public Map<String, Long> warnings() {
        return Collections.unmodifiableMap(warnings);
    }

    static Written decode(Response response) throws IOException {
        JsonNode body = Json.parseOrMissing(response.copyBody());
        if (!body.path("applied").isInt() || !body.path("position").isTextual()) {
            throw new IOException("the response is not the result of a write");
        }
        return new Written(body);
    }
}
