//! The schema that these tests share.

/// The YAML of project `shop`, entity `item` with the key `id`, and feature group `shop/row@1`. The argument is appended
/// to the feature group's document. Without it, the group has one feature, `number`.
macro_rules! shop {
    () => {
        shop!("features: [{name: number, type: Int64}]\n")
    };
    ($rest:literal) => {
        concat!(
            "
kind: project
name: shop
---
kind: entity
name: item
keys: [{name: id, type: Int64}]
---
kind: feature_group
project: shop
name: row
version: 1
entity: item
",
            $rest
        )
    };
}
pub(super) use shop;
