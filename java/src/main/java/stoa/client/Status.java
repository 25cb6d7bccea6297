package stoa.client;

/** Why a value is there, or is not. */
public enum Status {
    PRESENT,
    /** The row is there, without a value for this feature. */
    NULL,
    /** The group has no row with this key. */
    NOT_FOUND,
    /** The row is past its time to live. */
    EXPIRED,
    /** The replica may be further behind than the read allows; what it has is there. */
    STALE,
    /** No replica answered in time. */
    UNAVAILABLE
}
