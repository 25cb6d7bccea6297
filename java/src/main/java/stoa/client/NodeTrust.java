package stoa.client;

import java.net.Socket;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.List;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.X509ExtendedTrustManager;
import javax.net.ssl.X509TrustManager;

/** Checks the name that all nodes have in place of the host's. The JDK adds the latter to any plainer trust manager. */
final class NodeTrust extends X509ExtendedTrustManager {
    /** 2 is the tag of a DNS name. */
    private static final List<Object> ANY_NODE = List.of(2, "node.stoa.internal");

    private final Reloading<X509TrustManager> authority;

    NodeTrust(Reloading<X509TrustManager> authority) {
        this.authority = authority;
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type) throws CertificateException {
        authority.get().checkServerTrusted(chain, type);
        var names = chain[0].getSubjectAlternativeNames();
        if (names == null || !names.contains(ANY_NODE)) {
            throw new CertificateException("the certificate is not valid for " + ANY_NODE.get(1));
        }
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, Socket socket) throws CertificateException {
        checkServerTrusted(chain, type);
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, SSLEngine engine) throws CertificateException {
        checkServerTrusted(chain, type);
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type) throws CertificateException {
        throw new CertificateException("this TLS context is for clients only");
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, Socket socket) throws CertificateException {
        checkClientTrusted(chain, type);
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, SSLEngine engine) throws CertificateException {
        checkClientTrusted(chain, type);
    }

    @Override
    public X509Certificate[] getAcceptedIssuers() {
        return authority.get().getAcceptedIssuers();
    }
}
