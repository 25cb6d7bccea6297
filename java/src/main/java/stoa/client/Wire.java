package stoa.client;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult;
import javax.net.ssl.SSLEngineResult.HandshakeStatus;
import javax.net.ssl.SSLException;

/** A non-blocking byte stream over a socket, with or without TLS. */
final class Wire {
    /** Holds the largest TLS record that the JDK accepts. */
    private static final int BUFFER_BYTES = 34 << 10;

    private final SocketChannel channel;
    private final ByteBuffer outgoing = ByteBuffer.allocate(BUFFER_BYTES).flip();
    private ByteBuffer incoming;
    private SSLEngine engine;
    private boolean handshaking;

    Wire(SocketChannel channel) {
        this.channel = channel;
    }

    /** {@link #receive} drives the handshake. */
    void startTls(SSLEngine engine) {
        this.engine = engine;
        incoming = ByteBuffer.allocate(BUFFER_BYTES).flip();
        handshaking = true;
    }

    boolean isHandshaking() {
        return handshaking;
    }

    /** Whether the handshake waits for {@link #runTasks}, which reads files and verifies certificates. */
    boolean needsTasks() {
        return handshaking && engine.getHandshakeStatus() == HandshakeStatus.NEED_TASK;
    }

    void runTasks() {
        for (Runnable task = engine.getDelegatedTask(); task != null; task = engine.getDelegatedTask()) {
            task.run();
        }
    }

    boolean hasUnsent() {
        return outgoing.hasRemaining();
    }

    /** Sends as much as the socket takes, and returns whether that was everything. */
    boolean send(ByteBuffer... parts) throws IOException {
        while (flush()) {
            if (isEmpty(parts)) {
                return true;
            }
            stage(parts);
            if (!outgoing.hasRemaining()) {
                break;
            }
        }
        return false;
    }

    /** Returns the number of bytes received, or -1 at the end of the stream. */
    int receive(ByteBuffer into) throws IOException {
        if (engine == null) {
            return channel.read(into);
        }
        while (!needsTasks()) {
            HandshakeStatus status = engine.getHandshakeStatus();
            handshaking &= status != HandshakeStatus.NOT_HANDSHAKING;
            if (status == HandshakeStatus.NEED_TASK) {
                runTasks();
            } else if (status == HandshakeStatus.NEED_WRAP) {
                if (!flush()) {
                    return 0;
                }
                stage(ByteBuffer.allocate(0));
                if (!hasUnsent() && engine.getHandshakeStatus() == status) {
                    throw new SSLException("the TLS handshake makes no progress");
                }
            } else {
                SSLEngineResult result = engine.unwrap(incoming, into);
                if (result.bytesProduced() > 0) {
                    return result.bytesProduced();
                }
                int progress = switch (result.getStatus()) {
                    case OK -> 1;
                    case CLOSED -> -1;
                    case BUFFER_UNDERFLOW -> refill();
                    case BUFFER_OVERFLOW -> throw new SSLException("a TLS record is too large");
                };
                if (progress <= 0) {
                    return progress;
                }
            }
        }
        return 0;
    }

    private int refill() throws IOException {
        int bytes = channel.read(incoming.compact());
        incoming.flip();
        return bytes;
    }

    private void stage(ByteBuffer... parts) throws IOException {
        outgoing.clear();
        if (engine == null) {
            for (ByteBuffer part : parts) {
                int bytes = Math.min(part.remaining(), outgoing.remaining());
                outgoing.put(part.array(), part.position(), bytes);
                part.position(part.position() + bytes);
            }
        } else if (engine.wrap(parts, outgoing).getStatus() != SSLEngineResult.Status.OK) {
            throw new SSLException("the TLS connection is closed");
        }
        outgoing.flip();
    }

    private boolean flush() throws IOException {
        if (outgoing.hasRemaining()) {
            channel.write(outgoing);
        }
        return !outgoing.hasRemaining();
    }

    private static boolean isEmpty(ByteBuffer[] parts) {
        for (ByteBuffer part : parts) {
            if (part.hasRemaining()) {
                return false;
            }
        }
        return true;
    }
}
