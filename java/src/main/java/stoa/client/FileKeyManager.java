package stoa.client;

import java.io.IOException;
import java.net.Socket;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.X509ExtendedKeyManager;

/** Presents the certificate that the files hold at the time of each handshake. */
final class FileKeyManager extends X509ExtendedKeyManager {
    private static final Pattern COMMON_NAME = Pattern.compile("(?:^|(?<!\\\\)[,+])CN=((?:\\\\.|[^,+\\\\])*)");

    /** 2 is the tag of a DNS name. */
    private static final List<Object> CLIENT_NAME = List.of(2, "client.stoa.internal");

    private static final String CLIENT_AUTH = "1.3.6.1.5.5.7.3.2";

    private record Identity(long version, X509Certificate[] chain, PrivateKey key) {
        String alias() {
            return Long.toString(version);
        }
    }

    private final Path certificateFile;
    private final Path keyFile;
    /** A handshake fetches the chain and the key separately, so the previous version stays available. */
    private final Map<String, Identity> byAlias = new ConcurrentHashMap<>();

    private final Reloading<Identity> current;
    private volatile String note = "";
    private volatile boolean optional;

    FileKeyManager(Path certificateFile, Path keyFile) throws IOException, GeneralSecurityException {
        this.certificateFile = certificateFile;
        this.keyFile = keyFile;
        current = new Reloading<>(this::parse, certificateFile, keyFile);
    }

    private Identity parse(byte[][] contents, Identity previous) throws GeneralSecurityException {
        X509Certificate[] chain = Pem.certificates(certificateFile, contents[0]);
        Pem.checkValidity(certificateFile, chain[0]);
        if (previous != null && !principal(chain).equals(principal(previous.chain))) {
            throw new CertificateException(
                    certificateFile + " was issued to " + principal(chain) + ", not " + principal(previous.chain));
        }
        PrivateKey key = PrivateKeys.parse(keyFile, contents[1], chain[0].getPublicKey());
        var identity = new Identity(previous == null ? 0 : previous.version + 1, chain, key);
        byAlias.values().removeIf(old -> old != previous);
        byAlias.put(identity.alias(), identity);
        return identity;
    }

    private static String principal(X509Certificate[] chain) {
        var found = COMMON_NAME.matcher(chain[0].getSubjectX500Principal().getName());
        return found.find() ? found.group(1) : "";
    }

    /** A suffix for error messages: what was wrong with the certificate at the last handshake, if anything. */
    String note() {
        return note;
    }

    /** For a client with a key or token: a certificate from a CA that the server does not ask for is not sent. */
    void makeOptional() {
        optional = true;
    }

    /** Does not throw: a problem goes into the note, and the node decides. */
    private String choose(Principal[] issuers, String... types) {
        Identity identity = current.get();
        if (!Arrays.asList(types).contains(identity.key.getAlgorithm())) {
            return null;
        }
        if (optional && Arrays.stream(identity.chain).noneMatch(certificate -> issuedBy(certificate, issuers))) {
            return null;
        }
        try {
            check(identity.chain, issuers);
            note = current.failureNote();
        } catch (CertificateException unusable) {
            note = "; " + unusable.getMessage() + current.failureNote();
        }
        // Withholding it would open an anonymous connection, which stays in the pool after a renewal.
        return identity.alias();
    }

    /** Predicts a rejection, because the node's TLS alert gives no reason and a reset can discard it. */
    private void check(X509Certificate[] chain, Principal[] issuers) throws CertificateException {
        var names = chain[0].getSubjectAlternativeNames();
        var usages = chain[0].getExtendedKeyUsage();
        if (names == null || !names.contains(CLIENT_NAME) || (usages != null && !usages.contains(CLIENT_AUTH))) {
            throw new CertificateException(
                    certificateFile + ": the certificate must name client.stoa.internal and permit clientAuth");
        }
        for (X509Certificate certificate : chain) {
            Pem.checkValidity(certificateFile, certificate);
            if (issuedBy(certificate, issuers)) {
                return;
            }
        }
        throw new CertificateException(
                certificateFile + ": the certificate is not signed by a CA that the node trusts");
    }

    private static boolean issuedBy(X509Certificate certificate, Principal[] issuers) {
        return issuers == null
                || issuers.length == 0
                || Arrays.asList(issuers).contains(certificate.getIssuerX500Principal());
    }

    @Override
    public X509Certificate[] getCertificateChain(String alias) {
        Identity identity = byAlias.get(alias);
        return identity == null ? null : identity.chain.clone();
    }

    @Override
    public PrivateKey getPrivateKey(String alias) {
        Identity identity = byAlias.get(alias);
        return identity == null ? null : identity.key;
    }

    @Override
    public String chooseEngineClientAlias(String[] types, Principal[] issuers, SSLEngine engine) {
        return choose(issuers, types);
    }

    @Override
    public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) {
        return choose(issuers, types);
    }

    @Override
    public String chooseEngineServerAlias(String type, Principal[] issuers, SSLEngine engine) {
        return choose(null, type);
    }

    @Override
    public String chooseServerAlias(String type, Principal[] issuers, Socket socket) {
        return choose(null, type);
    }

    @Override
    public String[] getClientAliases(String type, Principal[] issuers) {
        String alias = choose(issuers, type);
        return alias == null ? null : new String[] {alias};
    }

    @Override
    public String[] getServerAliases(String type, Principal[] issuers) {
        return getClientAliases(type, null);
    }
}
