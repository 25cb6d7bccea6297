//! What the catalog has, a line for each: a list that people look through. Definitions are asked for by name.

use crate::catalog::KeyColumn;

/// Bytes of items in one answer; the next request goes on behind its last one. A catalog holds up to 10,000 items of each kind.
pub const LIST_BYTES_MAX: usize = 1 << 20;

/// Asks for the items of the catalog that come after one, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// The last item that the asker has; `None` for the first request.
    pub after: Option<(ItemKind, String)>,
}
crate::wire_struct!(ListRequest { after });

/// Some items, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListAnswer {
    /// The items.
    pub items: Vec<CatalogItem>,
    /// Whether there are more behind them.
    pub more: bool,
}
crate::wire_struct!(ListAnswer { items: list, more });

/// Kinds of what a catalog has, in the order in which they build on each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemKind {
    /// A project.
    Project,
    /// An entity.
    Entity,
    /// A version of a feature group.
    Group,
    /// A version of a feature view.
    View,
    /// A source.
    Source,
}
crate::wire_enum!(ItemKind { 1 => Project, 2 => Entity, 3 => Group, 4 => View, 5 => Source });

/// What there is to say of an item in a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogItem {
    /// What it is.
    pub kind: ItemKind,
    /// Its name; `project/name@version` of groups and views.
    pub name: String,
    /// The key columns: those of an entity, of a group's entity, or those that a reader of the view gives.
    pub keys: Vec<KeyColumn>,
    /// What it is built on: the entity of a group, the groups that a view reads, the topic and group of a source.
    pub of: Vec<String>,
    /// Features of a group or view.
    pub features: u32,
    /// Its description.
    pub description: String,
}
crate::wire_struct!(CatalogItem { kind, name, keys: list, of: list, features, description });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyType, Wire};

    #[test]
    fn a_list_comes_back_from_its_bytes() {
        let item = CatalogItem {
            kind: ItemKind::Group,
            name: "shop/units@1".into(),
            keys: vec![KeyColumn { name: "id".into(), ty: KeyType::Int64 }],
            of: vec!["product".into()],
            features: 3,
            description: String::new(),
        };
        let request = ListRequest { after: Some((item.kind, item.name.clone())) };
        assert_eq!(ListRequest::from_bytes(&request.to_bytes()), Ok(request));
        let answer = ListAnswer { items: vec![item], more: true };
        assert_eq!(ListAnswer::from_bytes(&answer.to_bytes()), Ok(answer));
    }
}
