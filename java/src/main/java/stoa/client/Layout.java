package stoa.client;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.arrow.flatbuf.Message;
import org.apache.arrow.vector.ipc.message.MessageSerializer;
import org.apache.arrow.vector.types.Types;
import org.apache.arrow.vector.types.Types.MinorType;
import org.apache.arrow.vector.types.pojo.ArrowType;
import org.apache.arrow.vector.types.pojo.Field;
import org.apache.arrow.vector.types.pojo.Schema;

/** The parsed Arrow schema of a view's responses, which is reused while its bytes stay the same. */
final class Layout {
    /**
     * A field and its place in a record batch.
     *
     * @param node the index of its field node
     * @param buffer the index of its validity buffer, which the others follow
     * @param bits the width of a value, or 0 for strings and lists
     * @param items the child of a list, or null
     */
    record Slot(Field field, MinorType type, int node, int buffer, int bits, Slot items) {
        int buffers() {
            return type == MinorType.FIXED_SIZE_LIST ? 1 : bits > 0 || type == MinorType.LIST ? 2 : 3;
        }

        /** The length of a fixed-size list, and 1 for all other types. */
        int width() {
            return field.getType() instanceof ArrowType.FixedSizeList list ? list.getListSize() : 1;
        }
    }

    /** The features, and then the columns of the groups. */
    final List<Slot> slots = new ArrayList<>();

    final List<Group> groups = new ArrayList<>();
    final List<Group> groupOfFeature = new ArrayList<>();
    final Map<String, Integer> features = new LinkedHashMap<>();
    private final ByteBuffer message;
    private int nodes;
    private int buffers;
    private int width;

    Layout(ByteBuffer encoded) {
        message = ByteBuffer.allocate(encoded.remaining())
                .put(encoded.duplicate())
                .flip();
        Schema schema = MessageSerializer.deserializeSchema(Message.getRootAsMessage(message.duplicate()));
        schema.getFields().forEach(field -> slots.add(slot(field)));
        for (String name : schema.getCustomMetadata().get("stoa.groups").split(",")) {
            groups.add(new Group(
                    name,
                    find("stoa.status." + groups.size(), MinorType.TINYINT),
                    find("stoa.event_time." + groups.size(), MinorType.TIMESTAMPMICROTZ),
                    find("stoa.age_us." + groups.size(), MinorType.BIGINT)));
        }
        for (String group : schema.getCustomMetadata().get("stoa.group_of").split(",")) {
            features.put(slots.get(groupOfFeature.size()).field.getName(), groupOfFeature.size());
            width += slots.get(groupOfFeature.size()).width();
            groupOfFeature.add(groups.get(Integer.parseInt(group)));
        }
    }

    /** Loading Arrow's classes on an event loop would delay the deadlines of the first reads. */
    static void loadClasses() {
        var schema = new Schema(List.of(Field.nullable("", MinorType.INT.getType())));
        Schema.deserializeMessage(ByteBuffer.wrap(schema.serializeAsMessage()));
    }

    boolean matches(ByteBuffer encoded) {
        return message.equals(encoded);
    }

    boolean equalsSchema(Layout other) {
        return this == other || matches(other.message);
    }

    int nodes() {
        return nodes;
    }

    int buffers() {
        return buffers;
    }

    /** The sum of the widths of the features. */
    int width() {
        return width;
    }

    private Slot slot(Field field) {
        MinorType type = Types.getMinorTypeForArrowType(field.getType());
        int bits = switch (type) {
            case BIT -> 1;
            case TINYINT -> 8;
            case SMALLINT -> 16;
            case INT, FLOAT4, DATEDAY -> 32;
            case BIGINT, FLOAT8, TIMESTAMPMICROTZ -> 64;
            case DECIMAL -> 128;
            case VARCHAR, VARBINARY, LIST, FIXED_SIZE_LIST -> 0;
            default -> throw new IllegalArgumentException("unsupported type " + type);
        };
        boolean isList = type == MinorType.LIST || type == MinorType.FIXED_SIZE_LIST;
        Batch.require(field.getName() != null && field.getDictionary() == null, "unsupported field");
        Batch.require(field.getChildren().size() == (isList ? 1 : 0), "wrong number of child fields");
        Slot own = new Slot(field, type, nodes++, buffers, bits, null);
        buffers += own.buffers();
        if (!isList) {
            return own;
        }
        Slot items = slot(field.getChildren().get(0));
        Batch.require(type == MinorType.LIST || (items.type == MinorType.FLOAT4 && own.width() > 0), "invalid list");
        return new Slot(field, type, own.node, own.buffer, bits, items);
    }

    private Slot find(String name, MinorType type) {
        return slots.stream()
                .filter(slot -> name.equals(slot.field.getName()) && slot.type == type)
                .findFirst()
                .orElseThrow(() -> new IllegalArgumentException("no column " + name));
    }
}
