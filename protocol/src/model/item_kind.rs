//! The kinds of definitions that the catalog lists, and that options apply to.

/// The kinds of catalog items, in dependency order.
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
