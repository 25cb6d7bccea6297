package stoa.client;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.interfaces.RSAKey;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Base64;
import java.util.regex.Pattern;

/** Reads unencrypted PKCS #8, PKCS #1 and SEC1 keys. The JDK reads only the first. */
final class PrivateKeys {
    private static final Pattern KEY =
            Pattern.compile("-----BEGIN (RSA |EC )?PRIVATE KEY-----([A-Za-z0-9+/=\\s]+)-----END");
    private static final int INTEGER = 2;
    private static final int OCTET_STRING = 4;
    private static final int SEQUENCE = 0x30;

    private PrivateKeys() {}

    /** Fails unless the key belongs to {@code certified}, as happens halfway through a renewal. */
    static PrivateKey parse(Path file, byte[] pem, PublicKey certified) throws GeneralSecurityException {
        var found = KEY.matcher(new String(pem, StandardCharsets.ISO_8859_1));
        if (!found.find()) {
            throw new GeneralSecurityException(file + " has no unencrypted PKCS #8, PKCS #1 or SEC1 private key");
        }
        try {
            byte[] encoded = Base64.getMimeDecoder().decode(found.group(2));
            var spec = new PKCS8EncodedKeySpec(found.group(1) == null ? encoded : toPkcs8(encoded, certified));
            PrivateKey key = KeyFactory.getInstance(certified.getAlgorithm()).generatePrivate(spec);
            if (matches(key, certified)) {
                return key;
            }
        } catch (GeneralSecurityException | IllegalArgumentException invalid) {
            throw new GeneralSecurityException(file + " is malformed or does not match the certificate", invalid);
        }
        throw new GeneralSecurityException(file + " does not match the certificate");
    }

    private static boolean matches(PrivateKey key, PublicKey certified) throws GeneralSecurityException {
        if (key instanceof RSAKey own && certified instanceof RSAKey other) {
            return own.getModulus().equals(other.getModulus());
        }
        var signature = Signature.getInstance(key.getAlgorithm().equals("EC") ? "SHA256withECDSA" : key.getAlgorithm());
        signature.initSign(key);
        signature.update((byte) 0);
        byte[] signed = signature.sign();
        signature.initVerify(certified);
        signature.update((byte) 0);
        return signature.verify(signed);
    }

    /** PKCS #8 adds a version and the algorithm identifier, which is also the first field of the public key. */
    private static byte[] toPkcs8(byte[] key, PublicKey certified) {
        byte[] info = certified.getEncoded();
        int start = 2 + (info[1] < 0 ? info[1] & 0x7f : 0);
        // The identifiers of RSA and of named curves have one-byte lengths.
        byte[] algorithm = Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);
        return der(SEQUENCE, der(INTEGER, new byte[1]), algorithm, der(OCTET_STRING, key));
    }

    private static byte[] der(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        int lengthBytes = length < 128 ? 0 : Integer.BYTES - Integer.numberOfLeadingZeros(length) / 8;
        ByteBuffer out = ByteBuffer.allocate(2 + lengthBytes + length);
        out.put((byte) tag).put((byte) (lengthBytes == 0 ? length : 0x80 | lengthBytes));
        for (int at = lengthBytes - 1; at >= 0; at--) {
            out.put((byte) (length >> (8 * at)));
        }
        Arrays.stream(parts).forEach(out::put);
        return out.array();
    }
}
