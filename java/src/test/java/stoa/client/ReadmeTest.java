package stoa.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ReadmeTest {
    @Test
    void theExampleCompiles(@TempDir Path directory) throws IOException {
        String example =
                Files.readString(Path.of("README.md")).split("```java")[1].split("```")[0];
        String file =
                Files.writeString(directory.resolve("Ranking.java"), example).toString();
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-Xlint:all", "-Werror", file));
    }
}
