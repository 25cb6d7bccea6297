package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.ByteBuffer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class ResponseTest {
    private final Fuzz fuzz = new Fuzz();

    @ParameterizedTest
    @CsvSource({
        "HTTP/1.1 200 OK|content-LENGTH:  5 ||hello, 200 true hello",
        "HTTP/1.1 200|Transfer-Encoding: chunked||2;x=y|he|00A|0123456789|0|Trailer: 1||, 200 true he0123456789",
        "HTTP/1.1 103 Hints|Link: x||HTTP/1.1 503 No|Connection: Close|Content-Length: 0||, '503 false '",
        "HTTP/1.0 200 OK|Content-Length: 1||a, 200 false a",
        "HTTP/1.1 200 OK||until the end, 200 false until the end",
        "HTTP/1.1 204 None||, '204 true '",
        "HTTP/1.1 200 OK|Content-Length: 6||hello, refused",
        "HTTP/1.1 200 OK|Content-Length: -1||, refused",
        "HTTP/1.1 200 OK|Content-Length: 4294967297||a, refused",
        "HTTP/1.1 200 OK|Content-Length: 2|Content-Length: 1||ab, refused",
        "HTTP/1.1 200 OK|Content-Length: 5|Transfer-Encoding: chunked||0||, refused",
        "HTTP/1.1 200 OK|Transfer-Encoding: chunked||1|ab|0||, refused",
    })
    void responsesAndTheirMutationsParseTheSameHoweverTheyAreSplit(String lines, String expected) throws IOException {
        byte[] bytes = lines.replace("|", "\r\n").getBytes();
        assertEquals(expected, parse(new Response(), bytes, 1));
        for (int run = 0; run < Fuzz.RUNS / 5; run++) {
            byte[] mutated = fuzz.mutate(bytes);
            var reused = new Response();
            assertTrue(reused.feed(ByteBuffer.wrap(MockNode.reply(500, bytes))));
            assertEquals(
                    parse(new Response(), mutated, mutated.length),
                    parse(reused.reset(), mutated, 1 + fuzz.random.nextInt(9)));
        }
    }

    @Test
    void endlessHeadersAreRefused() {
        byte[] bytes = "HTTP/1.1 100 Continue\r\n\r\n".repeat(20_000).getBytes();
        assertThrows(IOException.class, () -> new Response().feed(ByteBuffer.wrap(bytes)));
    }

    private static String parse(Response response, byte[] bytes, int step) {
        try {
            boolean complete = false;
            for (int at = 0; at < bytes.length && !complete; at += step) {
                complete = response.feed(ByteBuffer.wrap(bytes, at, Math.min(step, bytes.length - at)));
            }
            if (!complete) {
                response.endOfStream();
            }
            return response.status() + " " + response.keepsAlive() + " " + new String(response.copyBody());
        } catch (IOException malformed) {
            return "refused";
        }
    }
}
