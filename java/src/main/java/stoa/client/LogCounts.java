package stoa.client;

import java.util.Optional;

/**
 * What has become of the rows that were passed to a {@link FeatureLogger}.
 *
 * @param logged the rows that are durable or still buffered
 * @param dropped the rows that did not fit in the buffer, or that the cluster did not confirm
 * @param skipped the rows of requests outside the sample, or from while the view had no {@code logging}
 * @param error why rows were last dropped
 */
public record LogCounts(long logged, long dropped, long skipped, Optional<String> error) {}
