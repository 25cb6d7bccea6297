package stoa.client;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.util.Arrays;

/** A value parsed from files, and parsed again when they change. Unusable files leave the last value in place. */
final class Reloading<T> {
    static final System.Logger LOG = System.getLogger("stoa.client");

    interface Parser<T> {
        /** {@code previous} is null the first time. */
        T parse(byte[][] contents, T previous) throws IOException, GeneralSecurityException;
    }

    private final Parser<T> parser;
    private final Path[] files;
    private byte[][] contents;
    private T value;
    private Exception failure;

    Reloading(Parser<T> parser, Path... files) throws IOException, GeneralSecurityException {
        this.parser = parser;
        this.files = files;
        load();
    }

    synchronized T get() {
        try {
            load();
            failure = null;
        } catch (IOException | GeneralSecurityException unusable) {
            if (failure == null) {
                LOG.log(Level.WARNING, "cannot reload the certificates; keeping the current ones: " + unusable);
            }
            failure = unusable;
        }
        return value;
    }

    /** A suffix for error messages, empty unless the last reload failed. */
    synchronized String failureNote() {
        return failure == null ? "" : "; reloading the certificates failed: " + failure;
    }

    private void load() throws IOException, GeneralSecurityException {
        byte[][] read = new byte[files.length][];
        for (int at = 0; at < files.length; at++) {
            read[at] = Files.readAllBytes(files[at]);
        }
        if (!Arrays.deepEquals(read, contents)) {
            value = parser.parse(read, value);
            contents = read;
        }
    }
}
