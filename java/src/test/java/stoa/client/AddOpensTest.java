package stoa.client;

import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.jar.Attributes;
import java.util.jar.JarOutputStream;
import java.util.jar.Manifest;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Each test starts a JVM, because the one that runs the tests has opened {@code java.nio}. */
class AddOpensTest extends MockFixture {
    private static final String OPTION = "--add-opens=java.base/java.nio=ALL-UNNAMED";
    private static final String CLASS_PATH = System.getProperty("java.class.path");

    @TempDir
    Path directory;

    static final class Program {
        public static void main(String[] args) {
            StoaClient client;
            try {
                client = StoaClient.builder().node(args[0], "a").zone("a").build();
            } catch (IllegalStateException refused) {
                System.out.print("build failed: " + refused.getMessage());
                return;
            }
            try (client) {
                readWell(client);
                System.out.print("read");
            }
        }
    }

    @Test
    void buildNamesTheMissingOption() throws Exception {
        String output = run("-cp", CLASS_PATH, Program.class.getName());
        assertTrue(output.startsWith("build failed: ") && output.contains(OPTION), output);
    }

    @Test
    void theOptionIsEnough() throws Exception {
        assertEquals("read", run(OPTION, "-cp", CLASS_PATH, Program.class.getName()));
    }

    @Test
    void aManifestCanOpenThePackage() throws Exception {
        var manifest = new Manifest();
        Attributes attributes = manifest.getMainAttributes();
        attributes.putValue("Manifest-Version", "1.0");
        attributes.putValue("Main-Class", Program.class.getName());
        attributes.putValue("Add-Opens", "java.base/java.nio");
        attributes.putValue(
                "Class-Path", classPath().map(path -> path.toUri().toString()).collect(joining(" ")));
        Path jar = directory.resolve("program.jar");
        new JarOutputStream(Files.newOutputStream(jar), manifest).close();
        assertEquals("read", run("-jar", jar.toString()));
    }

    @Test
    void buildNamesTheOptionThatArrowsNamedModuleNeeds() throws Exception {
        String option = "--add-opens=java.base/java.nio=org.apache.arrow.memory.core";
        String output = runWithArrowAsModule(OPTION);
        assertTrue(output.startsWith("build failed: ") && output.contains(option), output);
        assertEquals("read", runWithArrowAsModule(option));
    }

    private String runWithArrowAsModule(String option) throws Exception {
        String modules = classPath()
                .filter(path -> path.getFileName().toString().matches("(arrow-memory|slf4j-api)-.*"))
                .map(Path::toString)
                .collect(joining(File.pathSeparator));
        return run(option, "-p", modules, "--add-modules=ALL-MODULE-PATH", "-cp", CLASS_PATH, Program.class.getName());
    }

    private static Stream<Path> classPath() {
        return Stream.of(CLASS_PATH.split(File.pathSeparator)).map(Path::of);
    }

    /** Runs {@link Program} against a mock node, and returns what it printed. */
    private String run(String... arguments) throws Exception {
        List<String> command = new ArrayList<>();
        command.add(Path.of(System.getProperty("java.home"), "bin", "java").toString());
        command.add("-XX:TieredStopAtLevel=1");
        command.addAll(List.of(arguments));
        command.add(mock(request -> well()).url());
        Path output = directory.resolve("output"), errors = directory.resolve("errors");
        var launcher =
                new ProcessBuilder(command).redirectOutput(output.toFile()).redirectError(errors.toFile());
        // These variables could open the package too.
        launcher.environment().keySet().removeAll(Set.of("JDK_JAVA_OPTIONS", "JAVA_TOOL_OPTIONS", "_JAVA_OPTIONS"));
        Process process = launcher.start();
        opened.push(process::destroyForcibly);
        int status = process.waitFor();
        assertEquals(0, status, Files.readString(errors));
        return Files.readString(output);
    }
}
