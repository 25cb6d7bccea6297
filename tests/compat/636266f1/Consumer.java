import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import stoa.client.*;

/** A frozen application of release 636266f1. Its arguments are a node's URL, an API key and the position of a write. */
public final class Consumer {
    private static final Duration DEADLINE = Duration.ofSeconds(30);

    public static void main(String[] arguments) {
        StoaClient.Builder builder = StoaClient.builder().zone("a").node(arguments[0], "a").key(arguments[1]);
        try (StoaClient client = builder.patience(Duration.ofSeconds(5)).avoidFor(Duration.ofSeconds(1)).build()) {
            Read rank = Read.view("shop/rank@1").keys("product_id", 1, 2, 3).atLeast(arguments[2]);
            try (Answer answer = client.read(rank, DEADLINE)) {
                expect(true, answer.isComplete());
                expect(3, answer.rows());
                expect(List.of("title", "units"), answer.columns().stream().map(Column::name).toList());
                expect("Shirt", answer.column("title").get(0));
                Column units = answer.column("units");
                expect(List.of("412", "null", "absent"), List.of(show(units, 0), show(units, 1), show(units, 2)));
                expect("shop/products@1", units.group());
                expect(Optional.of(Instant.parse("2024-01-01T00:00:00Z")), units.eventTime(0));
                expect(3, units.vector().getValueCount());
            }
            Read revenue = Read.view("shop/revenue@1").keys("product_id", List.of(1)).input("price", List.of(0.5));
            try (Answer answer = client.readAsync(revenue.linearizable(), DEADLINE).join()) {
                expect(206.0, answer.column("revenue").getDouble(0, Double.NaN));
            }
            try {
                client.read(Read.view("shop/missing@1").keys("product_id", "1"), DEADLINE).close();
                throw new AssertionError("read a view that does not exist");
            } catch (StoaException.Rejected rejected) {
                expect(Optional.of(404), rejected.problem().map(Problem::status));
            }
        }
        System.out.println("ok");
    }

    private static String show(Column column, int row) {
        return switch (column.status(row)) {
            case PRESENT -> Long.toString(column.getLong(row, -1));
            case NULL -> "null";
            case NOT_FOUND -> "absent";
            case EXPIRED, STALE, UNAVAILABLE -> "unusable";
        };
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }
}
