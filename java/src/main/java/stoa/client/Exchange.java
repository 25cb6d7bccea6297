package stoa.client;

import java.nio.ByteBuffer;

/** One request to one node, as its connection sees it. All methods run on the event loop. */
interface Exchange {
    /** Called again if another connection becomes free before this one is ready. */
    void assigned(Connection connection);

    /** Called once the connection is ready. Returns the head and body of the request, or null to send nothing. */
    ByteBuffer[] begin(Route route);

    /** The response is reused after this returns. */
    void replied(Response response);

    void failed(Throwable error);
}
