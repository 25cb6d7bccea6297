package stoa.client;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Flow;

/** One request to one node, and its whole reply. */
final class Exchange {
    /** Above the largest answer of a node: 2 million values of 16 bytes, 32 MiB of texts, and their offsets. */
    private static final int BODY_BYTES_MAX = 128 << 20;

    record Reply(int status, byte[] body) {}

    /** Completed by the body itself: the JDK's future goes through the common pool, which callers may keep busy. */
    final CompletableFuture<Reply> reply = new CompletableFuture<>();

    private final CompletableFuture<?> sent;

    Exchange(HttpClient http, HttpRequest request) {
        sent = http.sendAsync(
                request, head -> HttpResponse.BodySubscribers.fromSubscriber(new Body(head.statusCode())));
        sent.whenComplete((response, error) -> {
            if (error != null) {
                reply.completeExceptionally(error instanceof CompletionException ? error.getCause() : error);
            }
        });
    }

    void cancel() {
        if (reply.cancel(true)) {
            sent.cancel(true);
        }
    }

    private final class Body implements Flow.Subscriber<List<ByteBuffer>> {
        private final int status;
        private final List<ByteBuffer> parts = new ArrayList<>();
        private Flow.Subscription subscription;
        private int bytes;

        Body(int status) {
            this.status = status;
        }

        @Override
        public void onSubscribe(Flow.Subscription subscription) {
            this.subscription = subscription;
            subscription.request(Long.MAX_VALUE);
        }

        @Override
        public void onNext(List<ByteBuffer> more) {
            parts.addAll(more);
            more.forEach(part -> bytes += part.remaining());
            if (bytes > BODY_BYTES_MAX) {
                onError(new IOException("the response has more than " + BODY_BYTES_MAX + " bytes"));
                subscription.cancel();
            }
        }

        @Override
        public void onError(Throwable error) {
            reply.completeExceptionally(error);
        }

        @Override
        public void onComplete() {
            ByteBuffer whole = ByteBuffer.allocate(bytes);
            parts.forEach(whole::put);
            reply.complete(new Reply(status, whole.array()));
        }
    }
}
