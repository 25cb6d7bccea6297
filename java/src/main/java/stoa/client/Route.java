package stoa.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.util.List;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLParameters;

/** How to reach a node: directly or through the JVM's HTTP proxy. {@code engine} is null without TLS. */
record Route(URI node, InetSocketAddress address, boolean proxied, SSLEngine engine) {
    /** Blocks on DNS. Without a context, TLS uses the JVM's default. */
    static Route resolve(URI node, SSLContext tls) throws IOException, GeneralSecurityException {
        ProxySelector selector = ProxySelector.getDefault();
        List<Proxy> proxies = selector == null ? List.of() : selector.select(node);
        boolean proxied = !proxies.isEmpty() && proxies.get(0).type() == Proxy.Type.HTTP;
        var peer = proxied
                ? (InetSocketAddress) proxies.get(0).address()
                : InetSocketAddress.createUnresolved(node.getHost(), port(node));
        var address = new InetSocketAddress(InetAddress.getByName(peer.getHostString()), peer.getPort());
        return new Route(node, address, proxied, isSecure(node) ? engine(node, tls) : null);
    }

    /** Whether the host name now has only other addresses. Blocks on DNS. */
    boolean isOutdated() {
        try {
            return !List.of(InetAddress.getAllByName(address.getHostString())).contains(address.getAddress());
        } catch (UnknownHostException outage) {
            return false;
        }
    }

    static boolean isSecure(URI node) {
        return "https".equals(node.getScheme());
    }

    /** What precedes the API path in a request line. */
    String prefix() {
        return proxied && engine == null ? node.toString() : node.getRawPath();
    }

    /** The Host header, which omits a default port. */
    String authority() {
        return port(node) == (engine == null ? 80 : 443) ? node.getHost() : node.getRawAuthority();
    }

    ByteBuffer connectRequest() {
        String target = node.getHost() + ":" + port(node);
        return StandardCharsets.US_ASCII.encode("CONNECT " + target + " HTTP/1.1\r\nHost: " + target + "\r\n\r\n");
    }

    private static int port(URI node) {
        return node.getPort() >= 0 ? node.getPort() : isSecure(node) ? 443 : 80;
    }

    private static SSLEngine engine(URI node, SSLContext tls) throws IOException, GeneralSecurityException {
        String host = node.getHost().replaceAll("[\\[\\]]|\\.$", "");
        SSLEngine engine = (tls == null ? SSLContext.getDefault() : tls).createSSLEngine(host, port(node));
        engine.setUseClientMode(true);
        SSLParameters parameters = engine.getSSLParameters();
        // Applications may rely on this switch of java.net.http.
        String disabled = System.getProperty("jdk.internal.httpclient.disableHostnameVerification", "false");
        if (!disabled.isEmpty() && !Boolean.parseBoolean(disabled)) {
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
        }
        if (!host.matches("[\\d.]+|.*:.*")) {
            parameters.setServerNames(List.of(new SNIHostName(host)));
        }
        engine.setSSLParameters(parameters);
        engine.beginHandshake();
        return engine;
    }
}
