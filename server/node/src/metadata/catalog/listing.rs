//! Lists the contents of the local copy of the catalog.

use stoa_catalog::{Catalog, KnownGroup, KnownView, Principal, Visibility};
use stoa_protocol::FeatureGroup;
use stoa_protocol::about::Subject;
use stoa_protocol::catalog::{Entity, ProjectDefinition};
use stoa_protocol::codec::Wire;
use stoa_protocol::listing::{CatalogItem, ItemKind, LIST_BYTES_MAX, ListAnswer, ListRequest};
use stoa_protocol::source::SourceDefinition;
use stoa_raft::metadata::ClusterMetadata;

enum Entry<'a> {
    Project(&'a ProjectDefinition),
    Entity(&'a Entity),
    Group(&'a FeatureGroup),
    View(&'a KnownView),
    Source(&'a SourceDefinition),
}

/// Returns one page of the items that the caller may see, starting after `request.after`.
pub fn list(state: &ClusterMetadata, request: &ListRequest, who: &Principal) -> ListAnswer {
    let catalog = &state.catalog;
    let is_after = |kind, name: &String| request.after.as_ref().is_none_or(|(k, n)| (kind, name) > (*k, n));
    let projects = catalog.projects().map(|project| (ItemKind::Project, project.name.clone(), Entry::Project(project)));
    let entities = catalog.entities().map(|entity| (ItemKind::Entity, entity.name.clone(), Entry::Entity(entity)));
    let groups =
        catalog.groups().map(|KnownGroup { group, .. }| (ItemKind::Group, group.full_name(), Entry::Group(group)));
    let views = catalog.views().map(|known| (ItemKind::View, known.view.full_name(), Entry::View(known)));
    let sources = catalog.sources().map(|known| &known.definition);
    let sources = sources.map(|source| (ItemKind::Source, source.full_name(), Entry::Source(source)));
    let all = projects.chain(entities).chain(groups).chain(views).chain(sources);
    let mut rest: Vec<_> = all.filter(|(kind, name, _)| is_after(*kind, name)).collect();
    rest.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
    let mut rest = rest.into_iter().filter_map(|(_, name, known)| item(catalog, who, name, &known)).peekable();
    let (mut items, mut bytes) = (Vec::new(), 0);
    while let Some(item) = rest.next_if(|_| bytes < LIST_BYTES_MAX) {
        bytes += item.to_bytes().len();
        items.push(item);
    }
    ListAnswer { items, more: rest.peek().is_some() }
}

/// Summarizes an item, or returns `None` if the caller may not see it.
fn item(catalog: &Catalog, who: &Principal, name: String, known: &Entry<'_>) -> Option<CatalogItem> {
    let plain = |kind, name: String, description: &str| CatalogItem {
        kind,
        name,
        keys: Vec::new(),
        of: Vec::new(),
        features: 0,
        description: description.to_owned(),
    };
    Some(match known {
        Entry::Project(project) => {
            let is_seen = catalog.may_see(who, &Subject::Project(project.name.clone()));
            return is_seen.then(|| plain(ItemKind::Project, name, &project.description));
        }
        Entry::Entity(entity) => {
            CatalogItem { keys: entity.keys.clone(), ..plain(ItemKind::Entity, name, &entity.description) }
        }
        Entry::Group(group) => CatalogItem {
            keys: group.entity.keys.clone(),
            of: vec![group.entity.name.clone()],
            features: match catalog.visibility(who, group) {
                Visibility::All => group.live_features().count() as u32,
                Visibility::Some(some) => some.len() as u32,
                Visibility::Nothing => return None,
            },
            ..plain(ItemKind::Group, name, &group.description)
        },
        Entry::View(known @ KnownView { view, on_demand, .. }) if catalog.may_see_view(who, view) => CatalogItem {
            keys: view.keys.clone(),
            of: catalog.groups_of(view).map(FeatureGroup::full_name).collect(),
            features: (known.returned_features() + on_demand.as_ref().map_or(0, |of| of.returned().count())) as u32,
            ..plain(ItemKind::View, name, &view.description)
        },
        Entry::Source(source) if catalog.may_see(who, &Subject::Source(name.clone())) => CatalogItem {
            of: vec![source.topic.clone(), source.group.to_string()],
            ..plain(ItemKind::Source, name, &source.description)
        },
        Entry::View(_) | Entry::Source(_) => return None,
    })
}
