package stoa.client;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;

/**
 * Serves a linear model and logs its scores. The encoders of a fitted view do all the preprocessing.
 *
 * <p>Arguments: URL, view, its key columns, the model's name, and the intercept and weights. Lists have commas. Each
 * line of input has a request ID and a list for each key column, such as {@code request-81 12 4,7,9}. It prints the
 * scores of those keys.
 */
final class LinearScorer {
    public static void main(String[] arguments) throws IOException {
        String view = arguments[1], model = arguments[3];
        String[] keyColumns = arguments[2].split(",");
        double[] weights = Arrays.stream(arguments[4].split(","))
                .mapToDouble(Double::parseDouble)
                .toArray();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (var client = StoaClient.builder().node(arguments[0], "a").build();
                FeatureLogger logger = client.logger(view)) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] request = line.split(" ");
                Read read = Read.view(view);
                for (int at = 0; at < keyColumns.length; at++) {
                    read = read.keys(keyColumns[at], request[1 + at].split(","));
                }
                try (Answer answer = client.read(read, Duration.ofSeconds(30))) {
                    double[] scores = score(answer, weights);
                    logger.log(answer, LogEntry.of(request[0]).model(model).prediction("prediction", scores));
                    System.out.println(Arrays.toString(scores));
                }
            }
        }
    }

    private static double[] score(Answer answer, double[] weights) {
        int width = answer.width();
        float[] matrix = new float[answer.rows() * width];
        answer.fill(matrix, Float.NaN);
        double[] scores = new double[answer.rows()];
        Arrays.fill(scores, weights[0]);
        for (int at = 0; at < matrix.length; at++) {
            scores[at / width] += matrix[at] * weights[1 + at % width];
        }
        return scores;
    }
}
