package stoa.client;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.arrow.vector.types.pojo.ArrowType;
import stoa.client.Layout.Slot;

/**
 * One logged request, which no longer depends on its answer. docs/internals/protocol.md has the binary format.
 *
 * @param read the JSON of the read
 * @param values the answer's part of the binary entry
 * @param bytes about the memory that it holds, which is more than its size in a request
 * @param addedNs when the caller logged it
 */
record LogRecord(LogEntry entry, Layout layout, int rows, byte[] read, byte[] values, int bytes, long addedNs) {
    private static final byte[] MAGIC = "STOALOG\1".getBytes(StandardCharsets.US_ASCII);
    private static final byte[] READ_FIELD = ",\"read\":".getBytes(StandardCharsets.US_ASCII);
    /** The objects of a record and its entry. */
    private static final int OVERHEAD_BYTES = 512;

    /** Copies the logged rows, or returns null if no request could hold them. The caller holds the answer's lock. */
    static LogRecord copy(Answer answer, LogEntry entry) {
        Layout layout = answer.layout;
        Batch batch = answer.batch;
        int rows = entry.rows(answer), features = layout.groupOfFeature.size();
        long size = Long.BYTES + 2 * Integer.BYTES + (long) rows * layout.groups.size();
        var packer = new ColumnPacker(batch, entry.shown, rows);
        for (int at = 0; at < features; at++) {
            size += packer.size(layout.slots.get(at));
        }
        long held = OVERHEAD_BYTES + answer.origin.request().length + sizeOf(entry.requestId) + sizeOf(entry.model);
        for (var prediction : entry.floats.entrySet()) {
            size += Integer.BYTES + utf8(prediction.getKey()).length + (long) Double.BYTES * rows;
            held += (long) Double.BYTES * prediction.getValue().length;
        }
        held += size + sizeOf(entry.others.values()) + sizeOf(entry.keys.values()) + (long) Integer.BYTES * rows;
        if (size > Write.BODY_BYTES_MAX) {
            return null;
        }
        ByteBuffer out = ByteBuffer.allocate((int) size).order(ByteOrder.LITTLE_ENDIAN);
        out.putLong(answer.origin.timeUs()).putInt(layout.groups.size());
        for (Group group : layout.groups) {
            packer.putValues(group.statuses(), out);
        }
        for (int at = 0; at < features; at++) {
            packer.put(layout.slots.get(at), out);
        }
        out.putInt(entry.floats.size());
        entry.floats.forEach((name, values) -> {
            putSized(utf8(name), out);
            for (int at = 0; at < rows; at++) {
                out.putDouble(values[values.length == 1 ? 0 : packer.row(at)]);
            }
        });
        int bytes = (int) Math.min(held, Integer.MAX_VALUE);
        return new LogRecord(entry, layout, rows, answer.origin.request(), out.array(), bytes, System.nanoTime());
    }

    /** The body of a request. The records must have the same layout. */
    static byte[] encode(List<LogRecord> records) {
        byte[] header = header(records.get(0).layout);
        List<byte[]> entries = records.stream().map(LogRecord::entryJson).toList();
        int size = MAGIC.length + Integer.BYTES + header.length;
        for (int at = 0; at < records.size(); at++) {
            LogRecord record = records.get(at);
            size += 3 * Integer.BYTES + record.jsonBytes(entries.get(at)) + record.values.length;
        }
        ByteBuffer out = ByteBuffer.allocate(size).order(ByteOrder.LITTLE_ENDIAN);
        putSized(header, out.put(MAGIC));
        for (int at = 0; at < records.size(); at++) {
            LogRecord record = records.get(at);
            byte[] json = entries.get(at);
            out.putInt(record.rows).putInt(record.jsonBytes(json));
            // The read goes in before the closing brace.
            out.put(json, 0, json.length - 1).put(READ_FIELD).put(record.read).put((byte) '}');
            putSized(record.values, out);
        }
        return out.array();
    }

    private int jsonBytes(byte[] entryJson) {
        return entryJson.length + READ_FIELD.length + read.length;
    }

    private byte[] entryJson() {
        Map<String, Object> fields = new HashMap<>();
        fields.put("request_id", entry.requestId);
        fields.put("model", entry.model);
        fields.put("shown", entry.shown);
        fields.put("first_position", entry.firstPosition);
        fields.put("predictions", entry.others);
        fields.put("keys", entry.keys);
        return Json.encode(fields);
    }

    private static byte[] header(Layout layout) {
        List<Object> columns = new ArrayList<>();
        layout.features.forEach((name, at) -> {
            int group = layout.groups.indexOf(layout.groupOfFeature.get(at));
            columns.add(Map.of("name", name, "type", typeName(layout.slots.get(at)), "group", group));
        });
        return Json.encode(columns);
    }

    private static String typeName(Slot slot) {
        return switch (slot.type()) {
            case BIT -> "Bool";
            case FLOAT4, FLOAT8 -> "Float" + slot.bits();
            case DECIMAL -> "Decimal128(" + ((ArrowType.Decimal) slot.field().getType()).getScale() + ")";
            case DATEDAY -> "Date";
            case TIMESTAMPMICROTZ -> "Timestamp";
            case VARCHAR -> "String";
            case VARBINARY -> "Binary";
            case LIST -> "Array<" + typeName(slot.items()) + ">";
            case FIXED_SIZE_LIST -> "FixedArray<Float32, " + slot.width() + ">";
            default -> "Int" + slot.bits();
        };
    }

    /** About the size of a value from {@link Json#value}, in memory and as JSON. */
    private static long sizeOf(Object value) {
        long size = 32;
        if (value instanceof String text) {
            size += 3L * text.length();
        } else if (value instanceof float[] items) {
            size += 16L * items.length;
        } else if (value instanceof Map<?, ?> bytes) {
            size += sizeOf(bytes.values());
        } else if (value instanceof Iterable<?> items) {
            for (Object item : items) {
                size += sizeOf(item);
            }
        }
        return size;
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static void putSized(byte[] bytes, ByteBuffer out) {
        out.putInt(bytes.length).put(bytes);
    }
}
