package stoa.client;

import java.util.Objects;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** The source of an API key or token. One that may block is called on a worker. */
record Credentials(Supplier<String> token, boolean mayBlock) {
    static final Credentials NONE = new Credentials(null, false);

    private static final Pattern SECRET = Pattern.compile("[!-~]+");

    /** The Authorization header line, or an empty string. */
    String header() {
        if (token == null) {
            return "";
        }
        String secret = Objects.requireNonNull(token.get(), "the token supplier returned null")
                .strip();
        if (!SECRET.matcher(secret).matches()) {
            throw new IllegalArgumentException("an API key or token must be printable ASCII without whitespace");
        }
        return "Authorization: Bearer " + secret + "\r\n";
    }
}
