package stoa.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateExpiredException;
import java.security.cert.CertificateFactory;
import java.security.cert.CertificateNotYetValidException;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/**
 * TLS from a cluster's PEM files. These contexts accept any node of the cluster at any address, and nobody else: the
 * certificate must come from the authority and name {@code node.stoa.internal}.
 *
 * <p>The files are checked for changes at each handshake, so renewed certificates need no restart.
 */
public final class Pem {
    /** An SSLContext does not expose its key manager. */
    private static final Map<SSLContext, FileKeyManager> KEY_MANAGERS =
            Collections.synchronizedMap(new WeakHashMap<>());

    private Pem() {}

    /** For callers with a key or token. The file may hold several authorities. */
    public static SSLContext context(Path authority) throws IOException, GeneralSecurityException {
        return trusting(authority, null);
    }

    /** For callers with a certificate. Its key is unencrypted PKCS #8, PKCS #1 or SEC1. */
    public static SSLContext context(Path authority, Path certificate, Path key)
            throws IOException, GeneralSecurityException {
        var keys = new FileKeyManager(certificate, key);
        SSLContext context = trusting(authority, new KeyManager[] {keys});
        KEY_MANAGERS.put(context, keys);
        return context;
    }

    /** See {@link FileKeyManager#note}. Empty for any other context. */
    static String certificateNote(SSLContext context) {
        FileKeyManager keys = KEY_MANAGERS.get(context);
        return keys == null ? "" : keys.note();
    }

    /** See {@link FileKeyManager#makeOptional}. Does nothing for any other context. */
    static void makeCertificateOptional(SSLContext context) {
        FileKeyManager keys = KEY_MANAGERS.get(context);
        if (keys != null) {
            keys.makeOptional();
        }
    }

    private static SSLContext trusting(Path authority, KeyManager[] keys) throws IOException, GeneralSecurityException {
        var trust = new Reloading<X509TrustManager>((contents, previous) -> trust(authority, contents[0]), authority);
        SSLContext context = SSLContext.getInstance("TLSv1.3");
        context.init(keys, new TrustManager[] {new NodeTrust(trust)}, null);
        return context;
    }

    private static X509TrustManager trust(Path file, byte[] pem) throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        X509Certificate[] bundle = certificates(file, pem);
        for (X509Certificate ca : bundle) {
            if (ca.getNotAfter().toInstant().isBefore(Instant.now())) {
                Reloading.LOG.log(
                        Level.WARNING, file + ": skipping the expired CA certificate " + ca.getSubjectX500Principal());
            } else {
                store.setCertificateEntry("authority-" + store.size(), ca);
            }
        }
        if (store.size() == 0) {
            checkValidity(file, bundle[0]);
        }
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        return (X509TrustManager) trust.getTrustManagers()[0];
    }

    static X509Certificate[] certificates(Path file, byte[] pem) throws CertificateException {
        try {
            var all = CertificateFactory.getInstance("X.509").generateCertificates(new ByteArrayInputStream(pem));
            if (all.isEmpty()) {
                throw new CertificateException("the file is empty");
            }
            return all.toArray(X509Certificate[]::new);
        } catch (CertificateException unfit) {
            throw new CertificateException(file + " has no certificate", unfit);
        }
    }

    static void checkValidity(Path file, X509Certificate certificate) throws CertificateException {
        String name = file + ": the certificate " + certificate.getSubjectX500Principal();
        Instant start = certificate.getNotBefore().toInstant();
        Instant end = certificate.getNotAfter().toInstant();
        if (end.isBefore(Instant.now())) {
            throw new CertificateExpiredException(name + " expired at " + end);
        }
        if (start.isAfter(Instant.now())) {
            throw new CertificateNotYetValidException(name + " is not valid until " + start);
        }
    }
}
