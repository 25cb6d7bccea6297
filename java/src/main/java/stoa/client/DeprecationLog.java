package stoa.client;

import java.lang.System.Logger.Level;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Logs each deprecation notice once per client. */
final class DeprecationLog {
    /** Beyond this many notices, all are forgotten and can be logged again. */
    private static final int NOTICES_MAX = 4_096;

    private final Set<String> logged = ConcurrentHashMap.newKeySet();

    /** Takes the value of a Stoa-Deprecation header, or an empty string. */
    void warnOnce(String header) {
        if (header.isEmpty() || logged.contains(header)) {
            return;
        }
        if (logged.size() >= NOTICES_MAX) {
            logged.clear();
        }
        if (logged.add(header)) {
            Reloading.LOG.log(Level.WARNING, decode(header).replaceAll("\\p{Cc}", " "));
        }
    }

    private static String decode(String header) {
        try {
            return URLDecoder.decode(header, StandardCharsets.UTF_8);
        } catch (IllegalArgumentException malformed) {
            return header;
        }
    }
}
