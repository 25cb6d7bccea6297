//! Adapts responses to clients that do not support every [form of definition](stoa_protocol::requirements).

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::{DEPRECATED, Deprecated, FullName, Subject};
use stoa_protocol::backup::CatalogExport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::DefinitionsAnswer;
use stoa_protocol::checks::GROUP_CHECKS;
use stoa_protocol::encoders::PERSONAL;
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::listing::{ItemKind, ListAnswer};
use stoa_protocol::loads::{INTERRUPTED_AFTER_US, Load, LoadOutcome};
use stoa_protocol::logging::LOGGING;
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::ViewAnswer;
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::requirements::version_of;
use stoa_protocol::search::{FoundKind, SearchAnswer};
use stoa_protocol::tagged::{Tag, Tagged, TaggedFields};
use stoa_protocol::versions::{
    AGGREGATES_VERSION, ENCODERS_VERSION, EXPRESSIONS_VERSION, EXTENSIONS_VERSION, LOGGING_VERSION, QUALITY_VERSION,
    RANKING_VERSION, RECOVERY_VERSION, SOURCES_VERSION, SUPPORTED_VERSIONS,
};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, Wire};

/// A flag in the details of a running load that writes straight to history, and whose client cannot apply checks.
const UNCHECKED: Tag<bool> = Tag::new(90);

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
    if client_version < Some(SUPPORTED_VERSIONS.1) {
        check_definitions(&catalog.view(view.view.id).map(|known| known.to_definition()), client_version)?;
    }
    let personal = (client_version >= Some(ENCODERS_VERSION)).then(|| catalog.personal_in_view(&view.view));
    let name =
        FullName { project: view.view.project.clone(), name: view.view.name.clone(), version: view.view.version };
    let (hidden, mut response) = (catalog.hidden_features(&view.view), Tagged::from(view));
    response.fields.set(LOGGING, catalog.logging(&name).filter(|_| client_version >= Some(LOGGING_VERSION)).as_ref());
    response.fields.set(DEPRECATED, deprecation(catalog, &Subject::View(name), client_version));
    response.fields.set(PERSONAL, personal.as_ref());
    response.fields.set(ON_DEMAND, on_demand);
    response.fields.set(HIDDEN, Some(&hidden).filter(|hidden| !hidden.is_empty()));
    Ok(response.to_bytes())
}

/// Encodes the response to `Group`. An older client gets no quality checks, and leaves them to partition leaders.
pub(crate) fn encode_group(
    group: FeatureGroup,
    catalog: &Catalog,
    who: &Principal,
    client_version: Option<u32>,
) -> Vec<u8> {
    let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
    let (checks, mut response) = (catalog.visible_checks(who, &group), Tagged::from(group));
    response.fields.set(DEPRECATED, deprecation(catalog, &Subject::Group(name), client_version));
    let is_sent = client_version >= Some(QUALITY_VERSION) && !checks.all.is_empty();
    response.fields.set(GROUP_CHECKS, is_sent.then_some(&checks));
    response.to_bytes()
}

/// The notice for a `View` or `Group` response. Some older clients would fail to decode it.
fn deprecation<'a>(catalog: &'a Catalog, subject: &Subject, client_version: Option<u32>) -> Option<&'a Deprecated> {
    catalog.deprecation(subject).filter(|_| client_version >= Some(RECOVERY_VERSION))
}

/// Marks an older client's backfill or offline-only write for [`refuse_unchecked_load`].
pub(crate) fn mark_unchecked(load: &mut Load) {
    let mut fields = TaggedFields::from_bytes(&load.details).unwrap_or_default();
    fields.set(UNCHECKED, Some(&true));
    load.details = fields.to_bytes();
}

/// Rejects a `Histories` request from a principal that has just started a load marked by [`mark_unchecked`]. Such a
/// load ignores an error from its first load record, but not one from the `Histories` request that follows. Only the
/// principal links the two requests, so the principal's other older clients get this error too until the load has
/// ended.
pub(crate) fn refuse_unchecked_load(loads: &[Load], who: &Principal, now_us: i64) -> Result<(), ErrorBody> {
    let is_starting = |load: &&Load| {
        load.outcome == LoadOutcome::Running
            && now_us - load.started_us < INTERRUPTED_AFTER_US
            && load.principal == who.to_string()
            && TaggedFields::from_bytes(&load.details).is_ok_and(|fields| fields.value(UNCHECKED) == Ok(Some(true)))
    };
    let Some(Load { group, .. }) = loads.iter().find(is_starting) else { return Ok(()) };
    let message = format!("{who} has started a load of {group} with a client that cannot apply its checks; upgrade it");
    Err(ErrorBody::new(ErrorCode::BadRequest, message))
}

/// Refuses an export or backup that would lose options which the client does not support.
pub(crate) fn check_extensions(extensions: &ExtensionMap, client_version: Option<u32>) -> Result<(), ErrorBody> {
    let Some((subject, newer)) = extensions.iter().find(|(_, of)| client_version < Some(of.version())) else {
        return Ok(());
    };
    let (names, version) = (Vec::from_iter(newer.fields().map(|(name, _)| name)).join(", "), newer.version());
    let message = format!("{subject} has options ({names}) that need cluster version {version}; upgrade this client");
    Err(ErrorBody::new(ErrorCode::BadRequest, message))
}

/// Refuses a client that requests a definition which it would misread. Kinds of definition that predate
/// [`RANKING_VERSION`] are left out of the response instead, as released clients expect.
pub(crate) fn check_definitions<'d>(
    definitions: impl IntoIterator<Item = &'d Definition>,
    client_version: Option<u32>,
) -> Result<(), ErrorBody> {
    let supported = client_version.unwrap_or(0).max(RANKING_VERSION - 1);
    let is_newer = |definition: &&Definition| supported < SUPPORTED_VERSIONS.1 && version_of(definition) > supported;
    let Some(newer) = definitions.into_iter().find(is_newer) else { return Ok(()) };
    let (id, version) = (newer.id(), version_of(newer));
    let message = format!("{id} needs a release that supports cluster version {version}; upgrade this client");
    Err(ErrorBody::new(ErrorCode::BadRequest, message))
}

/// Whether a client can decode a definition and copy it unchanged. Links, hidden features and newer expressions are only
/// text to an older one. It gets them when it lists the catalog, so that its erasures work and its backups are complete.
fn can_decode(version: u32, definition: &Definition) -> bool {
    match definition {
        Definition::View(_) => true,
        Definition::OnDemandView(_) => version >= EXPRESSIONS_VERSION,
        _ => version >= version_of(definition),
    }
}

/// A response that can contain newer kinds of definitions.
pub(crate) trait ListsDefinitions: Wire {
    /// Removes what was introduced after a cluster version.
    fn limit_to(&mut self, version: u32, catalog: &Catalog);

    fn encode(self) -> Vec<u8> {
        self.to_bytes()
    }

    /// Encodes the response for a client that supports cluster versions up to `client_version`, if it has stated one.
    fn encode_for(mut self, catalog: &Catalog, client_version: Option<u32>) -> Vec<u8> {
        // A client that states no version predates sources.
        let version = client_version.unwrap_or(0).max(SOURCES_VERSION - 1);
        if version < SUPPORTED_VERSIONS.1 {
            self.limit_to(version, catalog);
        }
        self.encode()
    }
}

impl<R: ListsDefinitions> ListsDefinitions for Extended<R> {
    /// A client that can decode [`Extended`] gets all extensions, even unknown ones, and sends them back with a change.
    fn limit_to(&mut self, version: u32, catalog: &Catalog) {
        self.base.limit_to(version, catalog);
        if version < EXTENSIONS_VERSION {
            self.extensions.clear();
        }
    }

    fn encode(self) -> Vec<u8> {
        self.into_response().to_bytes()
    }
}

impl ListsDefinitions for DefinitionsAnswer {
    /// Also omits the annotations of an omitted definition. Otherwise `apply --delete` would find them and delete the
    /// definition.
    fn limit_to(&mut self, version: u32, catalog: &Catalog) {
        let is_supported = |definition: &Definition| can_decode(version, definition);
        self.definitions.retain(|definition| {
            let document = Some(definition.id().document()).filter(|document| *document != definition.id());
            is_supported(definition) && document.and_then(|id| catalog.definition(&id)).iter().all(is_supported)
        });
    }
}

impl ListsDefinitions for CatalogExport {
    /// Feature groups stay, so that an older backup fails instead of leaving out their rows.
    fn limit_to(&mut self, version: u32, _: &Catalog) {
        self.entries.retain(|entry| entry.group.is_some() || can_decode(version, &entry.definition));
    }
}

impl ListsDefinitions for ListAnswer {
    fn limit_to(&mut self, version: u32, _: &Catalog) {
        if version < SOURCES_VERSION {
            // Sources come last in a listing, so once a page reaches them, nothing is left for this client.
            self.more &= self.items.last().is_none_or(|item| item.kind != ItemKind::Source);
            self.items.retain(|item| item.kind != ItemKind::Source);
        }
    }
}

impl ListsDefinitions for SearchAnswer {
    fn limit_to(&mut self, version: u32, _: &Catalog) {
        let before = self.found.len();
        self.found.retain(|found| found.kind != FoundKind::Source || version >= SOURCES_VERSION);
        self.total -= (before - self.found.len()) as u32;
    }
}
