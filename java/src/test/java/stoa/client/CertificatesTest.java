package stoa.client;

import static java.nio.file.StandardCopyOption.REPLACE_EXISTING;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.time.Duration;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Key formats, renewal and certificate errors, against a real node. */
@EnabledIfEnvironmentVariable(
        named = "STOA_TEST_URLS",
        matches = ".+",
        disabledReason = "tests/java/test_java.py runs it")
class CertificatesTest {
    @TempDir
    Path directory;

    @ParameterizedTest
    @ValueSource(strings = {"pkcs1", "sec1-p256", "sec1-p384", "ed25519"})
    void everyKeyFormatAuthenticates(String name) throws Exception {
        read(context("ca", name));
    }

    @Test
    void aKeyWorksBesideACertificateFromAnotherCa() throws Exception {
        var builder = StoaClient.builder().node(System.getenv("STOA_TEST_URLS").split(",")[1], "b");
        builder.tls(context("ca", "foreign")).key(System.getenv("STOA_TEST_KEY"));
        try (var client = builder.build()) {
            read(client);
        }
    }

    @Test
    void renewedFilesAreUsedByTheSameClient() throws Exception {
        try (var client = client(context("stranger", "foreign"))) {
            assertFails(StoaException.class, () -> read(client), "PKIX");
            install("ca.pem", "ca.pem");
            assertFails(StoaException.class, () -> read(client), "not signed by a CA that the node trusts");
            install("sec1-p256.pem", "own.pem");
            assertFails(StoaException.class, () -> read(client), "own.key does not match the certificate");
            install("sec1-p256.key", "own.key");
            read(client);
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"expired", "stranger"})
    void unusableFilesLeaveTheCurrentCertificateInUse(String name) throws Exception {
        SSLContext tls = context("ca", "client-app");
        install(name + ".pem", "own.pem");
        read(tls);
        install(name + ".key", "own.key");
        Files.delete(directory.resolve("ca.pem"));
        read(tls);
    }

    @Test
    void anExpiredCaIsSkippedUnlessItIsTheOnlyOne() throws Exception {
        read(context("bundle", "client-app"));
        assertFails(GeneralSecurityException.class, () -> context("old-ca", "client-app"), "CN=old expired");
    }

    @ParameterizedTest
    @CsvSource({"expired, CN=app expired", "under-old-ca, CN=old expired", "nameless, must name client.stoa.internal"})
    void aRejectedCertificateIsReportedAsSuch(String name, String reason) {
        // How the JDK reports a failed handshake depends on timing.
        for (int n = 0; n < 10; n++) {
            assertFails(Exception.class, () -> read(context("ca", name)), reason);
        }
    }

    private static void assertFails(Class<? extends Exception> type, Executable action, String reason) {
        String message = assertThrows(type, action).getMessage();
        assertTrue(message.contains(reason), message);
    }

    private SSLContext context(String ca, String name) throws Exception {
        return Pem.context(
                install(ca + ".pem", "ca.pem"), install(name + ".pem", "own.pem"), install(name + ".key", "own.key"));
    }

    private Path install(String from, String to) throws Exception {
        return Files.copy(Path.of(System.getenv("STOA_TEST_CERTS"), from), directory.resolve(to), REPLACE_EXISTING);
    }

    /** Uses the second node, because ClusterTest kills the first. */
    private static StoaClient client(SSLContext tls) {
        return StoaClient.builder()
                .node(System.getenv("STOA_TEST_URLS").split(",")[1], "b")
                .tls(tls)
                .build();
    }

    private static void read(SSLContext tls) {
        try (var client = client(tls)) {
            read(client);
        }
    }

    private static void read(StoaClient client) {
        Read read = Read.view("lab/both@1").keys("land", "de").keys("id", 1).linearizable();
        try (Answer answer = client.read(read, Duration.ofSeconds(60))) {
            assertEquals(300, answer.column("small").getLong(0, -1));
        }
    }
}
