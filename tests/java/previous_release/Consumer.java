import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import stoa.client.*;

/** An application that runs with the previous release's client. Its arguments are a node's URL and an API key. */
public final class Consumer {
    private static final Duration DEADLINE = Duration.ofSeconds(30);
    private static final Instant AT = Instant.parse("2024-01-02T00:00:00Z");
    private static final String PRODUCTS = "shop/products@1";

    public static void main(String[] arguments) {
        StoaClient.Builder builder = StoaClient.builder().zone("a").discover(arguments[0]).key(arguments[1]);
        builder.discoveryInterval(Duration.ofSeconds(1)).hedgeBudget(0.2).maxThreads(4);
        try (StoaClient client = builder.build()) {
            Map<String, ?> product = Map.of("product_id", 1, "at", AT, "brand_id", 7);
            Written written = client.write(Write.rows(PRODUCTS, List.of(product)), DEADLINE);
            expect(1, written.applied());
            expect(List.of(), written.older());
            expect(Map.of(), written.warnings());

            // The second write repeats an event ID, so it must not count.
            Map<String, ?> order = Map.of("brand_id", 7, "at", AT, "order_id", 1, "amount", 2.5);
            for (int attempt = 0; attempt < 2; attempt++) {
                client.writeAsync(Write.rows("shop/orders@1", List.of(order)), DEADLINE).join();
            }
            Read rank = Read.view("shop/rank@1").keys("product_id", 1, 3).linearizable();
            expect("[412.0, 2.5, -1.0, -1.0]", matrix(client, rank));
            expect("[-1.0, -1.0]", matrix(client, Read.view("shop/rank@1").key("product_id", null)));

            written = client.write(Write.delete(PRODUCTS, List.of(Map.of("product_id", 1))), DEADLINE);
            Read deleted = Read.view("shop/rank@1").key("product_id", 1).atLeast(written.position());
            expect("[-1.0, -1.0]", matrix(client, deleted));
        } catch (OutcomeUnknownException unknown) {
            throw new AssertionError(unknown.problem().toString(), unknown);
        }
        System.out.println("ok");
    }

    private static String matrix(StoaClient client, Read read) {
        try (Answer answer = client.read(read, DEADLINE)) {
            float[] matrix = new float[answer.rows() * answer.width()];
            answer.fill(matrix, -1);
            return Arrays.toString(matrix);
        }
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }
}
