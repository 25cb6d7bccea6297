package stoa.client;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Array;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.time.LocalDate;
import java.util.Collection;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;

/** Keys and values as the HTTP API spells them. The conversions copy whatever is mutable. */
final class Json {
    private static final ObjectMapper MAPPER =
            new ObjectMapper().enable(JsonGenerator.Feature.WRITE_BIGDECIMAL_AS_PLAIN);

    /** The field of an object that holds bytes. The node knows the column's type, and reads them as text or binary. */
    private static final String BYTES = "$bytes";

    private Json() {}

    static byte[] encode(Object body) {
        try {
            return MAPPER.writeValueAsBytes(body);
        } catch (IOException invalid) {
            throw new IllegalArgumentException("the request cannot be written as JSON", invalid);
        }
    }

    static JsonNode parseOrMissing(byte[] body) {
        try {
            return MAPPER.readTree(body);
        } catch (IOException notJson) {
            return MAPPER.missingNode();
        }
    }

    /** Reads back an encoded row. */
    static Map<String, Object> parseRow(byte[] row) {
        try {
            return MAPPER.readerForMapOf(Object.class)
                    .with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
                    .readValue(row);
        } catch (IOException impossible) {
            throw new UncheckedIOException(impossible);
        }
    }

    /** A value of {@link #parseRow}, with bytes as a hexadecimal string. */
    static Object withHex(Object value) {
        return switch (value) {
            case Map<?, ?> bytes -> bytes.get(BYTES);
            case List<?> items -> items.stream().map(Json::withHex).toList();
            case null, default -> value;
        };
    }

    /** A result of {@link #value} for a column of text, with its bytes decoded. A node rejects those that are not UTF-8. */
    static Object withText(Object value) {
        if (value instanceof Map<?, ?> hex) {
            var bytes = ByteBuffer.wrap(HexFormat.of().parseHex((String) hex.get(BYTES)));
            try {
                return StandardCharsets.UTF_8.newDecoder().decode(bytes).toString();
            } catch (CharacterCodingException _) {
                return value;
            }
        }
        return value instanceof List<?> items
                ? items.stream().map(Json::withText).toList()
                : value;
    }

    static boolean isInteger(Object value) {
        return value instanceof Long || value instanceof Integer || value instanceof Short || value instanceof Byte;
    }

    static Object key(String column, Object key) {
        return isInteger(key) ? key : scalar(column, key, "a key must be an integer");
    }

    static Object value(String name, Object value) {
        if (value instanceof float[] items) {
            return items.clone();
        }
        if (value instanceof Collection<?> items) {
            return items.stream().map(item -> value(name, item)).toList();
        }
        if (value != null && value.getClass().isArray() && !(value instanceof byte[])) {
            return IntStream.range(0, Array.getLength(value))
                    .mapToObj(at -> value(name, Array.get(value, at)))
                    .toList();
        }
        return value instanceof Number ? value : scalar(name, value, "a value must be a Number, Collection, array");
    }

    private static Object scalar(String name, Object value, String expected) {
        if (value == null || value instanceof String || value instanceof Boolean) {
            return value;
        }
        if (value instanceof LocalDate || value instanceof Instant) {
            return value.toString();
        }
        if (value instanceof byte[] bytes) {
            return Map.of(BYTES, HexFormat.of().formatHex(bytes));
        }
        String found = value.getClass().getName();
        throw new IllegalArgumentException(
                name + ": " + expected + ", String, Boolean, byte[], LocalDate or Instant, not " + found);
    }
}
