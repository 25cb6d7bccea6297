package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicReference;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

class DeprecationTest extends MockFixture {
    @Test
    void eachClientLogsANoticeOnce() throws Exception {
        List<String> logged = new CopyOnWriteArrayList<>();
        Logger logger = Logger.getLogger(Reloading.LOG.getName());
        logger.setFilter(entry ->
                entry.getMessage().startsWith("view ") && logged.add(entry.getLevel() + " " + entry.getMessage()));
        opened.push(() -> logger.setFilter(null));
        var header = new AtomicReference<>("");
        node(
                "a",
                () -> new String(keptAlive(well()), StandardCharsets.ISO_8859_1)
                        .replaceFirst("\r\n", "\r\n" + header.get())
                        .getBytes(StandardCharsets.ISO_8859_1));
        StoaClient client = client();
        readWell(client);
        assertEquals(List.of(), logged);

        header.set("stoa-deprecation: view shop/rank@1 is deprecated; use caf%C3%A9%0Aforged\r\n");
        String warning = "WARNING view shop/rank@1 is deprecated; use café forged";
        readWell(client);
        readWell(client);
        assertEquals(List.of(warning), logged);
        readWell(client());
        assertEquals(List.of(warning, warning), logged);

        header.set("Stoa-Deprecation: view 100%\r\n");
        readWell(client);
        assertEquals("WARNING view 100%", logged.get(2));
    }
}
