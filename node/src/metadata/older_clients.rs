//! Removes sources, history settings, locations and views with on-demand features from responses to older clients.

use stoa_catalog::Catalog;
use stoa_protocol::about::{About, DefinitionId, Subject};
use stoa_protocol::backup::CatalogExport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::DefinitionsAnswer;
use stoa_protocol::listing::{ItemKind, ListAnswer};
use stoa_protocol::message::ViewAnswer;
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::search::{FoundKind, SearchAnswer};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::{
    AGGREGATES_VERSION, EXPRESSIONS_VERSION, FEDERATION_VERSION, HISTORY_VERSION, SOURCES_VERSION,
};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};

/// Encodes the response to `View`. An older client would return only the stored features, so it gets an error.
pub(crate) fn encode_view(
    view: ViewAnswer,
    catalog: &Catalog,
    client_version: Option<u32>,
) -> Result<Vec<u8>, ErrorBody> {
    let on_demand = catalog.on_demand(&view.view);
    if on_demand.is_some() && client_version < Some(EXPRESSIONS_VERSION) {
        let name = view.view.full_name();
        let message = format!("view {name} has on-demand features, which this client cannot compute; upgrade it");
        return Err(ErrorBody::new(ErrorCode::BadRequest, message));
    }
    // The response does not show the aggregates of a group that is read through a grant.
    let mut groups = view.groups.iter().filter_map(|group| catalog.group(group.id));
    if client_version < Some(AGGREGATES_VERSION) && groups.any(|known| known.group.has_aggregates()) {
        let message =
            format!("view {} reads a feature group with aggregates; upgrade this client", view.view.full_name());
        return Err(ErrorBody::new(ErrorCode::BadRequest, message));
    }
    let mut response = Tagged::from(view);
    response.fields.set(ON_DEMAND, on_demand);
    Ok(response.to_bytes())
}

/// A response that can contain newer kinds of definitions.
pub(crate) trait ListsDefinitions: Wire {
    fn remove_sources(&mut self);

    fn remove_histories(&mut self) {}

    fn remove_locations(&mut self) {}

    /// An older backup keeps them and fails, instead of leaving out their rows.
    fn remove_aggregated_groups(&mut self, _: &Catalog) {}

    fn remove_on_demand_views(&mut self, _: &Catalog) {}

    /// Encodes it for a client that supports cluster versions up to this one, if the client said so.
    fn encode_for(mut self, catalog: &Catalog, client_version: Option<u32>) -> Vec<u8> {
        if client_version < Some(SOURCES_VERSION) {
            self.remove_sources();
        }
        if client_version < Some(HISTORY_VERSION) {
            self.remove_histories();
        }
        if client_version < Some(FEDERATION_VERSION) {
            self.remove_locations();
        }
        if client_version < Some(EXPRESSIONS_VERSION) {
            self.remove_on_demand_views(catalog);
        }
        if client_version < Some(AGGREGATES_VERSION) {
            self.remove_aggregated_groups(catalog);
        }
        self.to_bytes()
    }
}

impl ListsDefinitions for ListAnswer {
    fn remove_sources(&mut self) {
        // Sources come last.
        self.more &= self.items.last().is_none_or(|item| item.kind != ItemKind::Source);
        self.items.retain(|item| item.kind != ItemKind::Source);
    }
}

impl ListsDefinitions for DefinitionsAnswer {
    fn remove_aggregated_groups(&mut self, catalog: &Catalog) {
        self.definitions.retain(|definition| {
            let DefinitionId::Of(Subject::Group(name)) = definition.id().document() else { return true };
            catalog.group_named(&name.project, &name.name, name.version).is_none_or(|of| !of.group.has_aggregates())
        });
    }

    /// Their annotations go too. Otherwise `apply --delete` would find them and delete the views.
    fn remove_on_demand_views(&mut self, catalog: &Catalog) {
        self.definitions.retain(|definition| match definition {
            Definition::About(About { subject: Subject::View(name), .. }) => {
                catalog.view_named(&name.project, &name.name, name.version).is_none_or(|of| of.on_demand.is_none())
            }
            _ => definition.on_demand().is_none(),
        });
    }

    fn remove_sources(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_source());
    }

    fn remove_histories(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_history());
    }

    fn remove_locations(&mut self) {
        self.definitions.retain(|definition| !definition.id().is_location());
    }
}

impl ListsDefinitions for CatalogExport {
    fn remove_on_demand_views(&mut self, _: &Catalog) {
        self.entries.retain(|entry| entry.definition.on_demand().is_none());
    }

    fn remove_sources(&mut self) {
        self.entries.retain(|entry| !entry.definition.id().is_source());
    }

    fn remove_histories(&mut self) {
        self.entries.retain(|entry| !entry.definition.id().is_history());
    }
}

impl ListsDefinitions for SearchAnswer {
    fn remove_sources(&mut self) {
        let before = self.found.len();
        self.found.retain(|found| found.kind != FoundKind::Source);
        self.total -= (before - self.found.len()) as u32;
    }
}
