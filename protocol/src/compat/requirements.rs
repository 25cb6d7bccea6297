//! The cluster version and backup format that each form of definition needs.
//!
//! The version of a metadata command, the definitions that older clients receive and the format of a backup are all
//! derived from this table. An [extension](crate::extension) needs no row, because it carries its own version.

use crate::expression::versions::{needs_encoders_version, needs_ranking_version};
use crate::model::about::DefinitionId;
use crate::model::aggregate::has_options;
use crate::model::catalog::Definition;
use crate::wire::versions::*;

/// The part of a definition that earlier releases cannot decode.
enum Part {
    Id(fn(&DefinitionId) -> bool),
    Body(fn(&Definition) -> bool),
    Extensions,
}

/// Cluster version, backup format, and what needs them.
const TABLE: [(u32, u8, Part); 16] = [
    (EXPIRY_VERSION, 1, Part::Body(|of| matches!(of, Definition::Group(group) if group.ttl.is_some()))),
    (EVOLUTION_VERSION, 1, Part::Body(Definition::has_evolution_fields)),
    (STORAGE_VERSION, 1, Part::Body(Definition::has_storage)),
    (FILE_COLUMNS_VERSION, 1, Part::Body(Definition::has_units)),
    (ROLES_VERSION, 1, Part::Body(|of| matches!(of, Definition::View(view) if view.has_roles()))),
    (CATALOG_VERSION, 1, Part::Id(|id| matches!(id, DefinitionId::About(_)))),
    (SOURCES_VERSION, 2, Part::Id(DefinitionId::is_source)),
    (HISTORY_VERSION, 3, Part::Id(DefinitionId::is_history)),
    (FEDERATION_VERSION, 4, Part::Id(DefinitionId::is_location)),
    (EXPRESSIONS_VERSION, 4, Part::Body(|of| of.on_demand().is_some())),
    (AGGREGATES_VERSION, 4, Part::Body(Definition::has_aggregates)),
    (EXTENSIONS_VERSION, 5, Part::Extensions),
    (STREAMS_VERSION, 5, Part::Body(|of| matches!(of, Definition::Group(group) if has_options(&group.features)))),
    (RANKING_VERSION, 6, Part::Body(Definition::has_links_or_hidden_features)),
    (RANKING_VERSION, 6, Part::Body(|of| matches!(of, Definition::OnDemandView(view) if needs_ranking_version(view)))),
    (ENCODERS_VERSION, 7, Part::Body(|of| of.on_demand().is_some_and(needs_encoders_version))),
];

/// The first cluster version that supports a definition, not counting its extensions.
pub fn version_of(definition: &Definition) -> u32 {
    highest(|part| matches!(part, Part::Body(has) if has(definition))).max(version_of_id(&definition.id()))
}

/// The first cluster version that can decode an ID.
pub fn version_of_id(id: &DefinitionId) -> u32 {
    highest(|part| matches!(part, Part::Id(has) if has(id)))
}

/// The oldest backup format that can hold the definitions of a cluster version.
pub fn backup_format(cluster_version: u32) -> u8 {
    TABLE.iter().filter(|(version, ..)| *version <= cluster_version).map(|(_, format, _)| *format).fold(1, u8::max)
}

fn highest(is_used: impl Fn(&Part) -> bool) -> u32 {
    TABLE.iter().filter(|(.., part)| is_used(part)).map(|(version, ..)| *version).fold(FIRST_VERSION, u32::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::on_demand::{OnDemand, OnDemandFeature, RequestInput};
    use crate::model::view::ViewDefinition;
    use crate::options::extension::Extensions;
    use crate::options::source_shape::{Computed, SourceFilter};
    use crate::values::types::{FeatureType as T, ItemType};

    #[test]
    fn released_backup_formats_do_not_change() {
        assert_eq!([1, 10, 11, 12, 13, 14, 18, 23].map(super::backup_format), [1, 1, 2, 3, 4, 5, 5, 6]);
    }

    #[test]
    fn only_newer_forms_need_a_newer_cluster() {
        let of_view = |text: &str, ty| {
            let (project, name, description) = ("p".into(), "v".into(), String::new());
            let view = ViewDefinition { project, name, version: 1, entities: vec![], features: vec![], description };
            let inputs = vec![RequestInput { name: "at".into(), ty }];
            let features =
                vec![OnDemandFeature { name: "f".into(), expression: text.into(), description: String::new() }];
            version_of(&Definition::of_view(view, Some(OnDemand { inputs, features })))
        };
        for (text, view, source) in [
            ("round(at) + hour(now()) -- sin(at)", 13, 17),
            ("misspelled(at)", 13, 17),
            ("id", 19, 17),
            ("round(at, 1)", 19, 17),
            ("pow(at, 2)", 19, 19),
            ("pi()", 19, 19),
            ("hash_bucket(at, 8)", 24, 17),
            ("ordinal(at, missing)", 24, 17),
            ("at || at", 19, 19),
            ("hour(at AT TIME ZONE 'UTC')", 19, 19),
        ] {
            let [mut filter, mut computed]: [Extensions; 2] = Default::default();
            filter.set(&SourceFilter::new(text));
            computed.set(&Computed::new(vec![("c".into(), text.into())]));
            assert_eq!(
                [of_view(text, T::Int8), filter.version(), computed.version()],
                [view, source, source],
                "{text}"
            );
        }
        assert_eq!(of_view("1", T::Array(ItemType::Int8)), 19);
    }
}
