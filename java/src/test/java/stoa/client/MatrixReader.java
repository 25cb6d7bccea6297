package stoa.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.stream.LongStream;

/**
 * Prints the matrix of a view for python/tests/test_encoders.py. Arguments: URL, view, the number of values of the key
 * {@code id}, and the input {@code budget}.
 */
final class MatrixReader {
    public static void main(String[] arguments) {
        long[] ids = LongStream.range(0, Long.parseLong(arguments[2])).toArray();
        Read read = Read.view(arguments[1]).keys("id", ids).input("budget", List.of(Double.valueOf(arguments[3])));
        try (var client = StoaClient.builder().node(arguments[0], "a").build();
                Answer answer = client.read(read.linearizable(), Duration.ofSeconds(60))) {
            float[] matrix = new float[answer.rows() * answer.width()];
            answer.fill(matrix, Float.NaN);
            System.out.println(Arrays.toString(matrix));
        }
    }
}
