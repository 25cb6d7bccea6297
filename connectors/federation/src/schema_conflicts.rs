//! A member's own feature groups whose rows do not fit home's definition, after either cluster has lost changes.

use stoa_catalog::Catalog;
use stoa_catalog::federation::can_become;
use stoa_protocol::FeatureGroup;

pub(crate) struct SchemaConflict<'a> {
    pub group: &'a FeatureGroup,
    /// Whether home can take the member's definition instead.
    pub is_ahead: bool,
}

pub(crate) fn schema_conflicts<'a>(member: &'a Catalog, home: &Catalog) -> Vec<SchemaConflict<'a>> {
    let own = member.groups().filter(|known| member.is_primary(&known.group.project));
    Vec::from_iter(own.filter_map(|local| {
        let group = &local.group;
        let at_home = &home.group_named(&group.project, &group.name, group.version)?.definition;
        (!can_become(&local.definition, at_home))
            .then(|| SchemaConflict { group, is_ahead: can_become(at_home, &local.definition) })
    }))
}

impl SchemaConflict<'_> {
    /// What to do about it in a cluster that has joined.
    pub fn problem(&self) -> String {
        let name = self.group.full_name();
        match self.is_ahead {
            true => format!("the member has schema changes of {name} that home lacks; apply them at home"),
            false => format!("the rows of {name} do not fit its definition at home; run `stoa federation join` again"),
        }
    }
}
