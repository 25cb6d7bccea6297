//! Lists the catalog with a one-line summary of each item. Full definitions are fetched separately, by name.

use crate::model::catalog::KeyColumn;

pub use crate::model::item_kind::ItemKind;

/// Maximum size of the items in one response. Larger results are paged, because a catalog can have 10,000 items of each
/// kind.
pub const LIST_BYTES_MAX: usize = 1 << 20;

/// Asks for a page of catalog items, ordered by kind and name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// The last item of the previous page, or `None` for the first page.
    pub after: Option<(ItemKind, String)>,
}
crate::wire_struct!(ListRequest { after });

/// A page of catalog items, ordered by kind and name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListAnswer {
    /// The items.
    pub items: Vec<CatalogItem>,
    /// Whether more items follow.
    pub more: bool,
}
crate::wire_struct!(ListAnswer { items: list, more });

/// The summary of one catalog item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogItem {
    /// Its kind.
    pub kind: ItemKind,
    /// Its name. Feature groups and views use `project/name@version`.
    pub name: String,
    /// The key columns of an entity or of a feature group's entity, or those that a view's callers supply.
    pub keys: Vec<KeyColumn>,
    /// Its dependencies: the entity of a feature group, the feature groups of a view, or the topic and feature group of
    /// a source.
    pub of: Vec<String>,
    /// The number of features in a feature group or view.
    pub features: u32,
    /// Its description.
    pub description: String,
}
crate::wire_struct!(CatalogItem { kind, name, keys: list, of: list, features, description });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::KeyType;
    use crate::wire::codec::Wire;

    #[test]
    fn a_list_round_trips() {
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
