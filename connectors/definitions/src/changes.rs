//! Compares definitions with the catalog, and turns the differences into a change request or a plan for the user.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use stoa_catalog::{append_extensions, write_document};
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{About, DefinitionId, FullName, Subject};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::change::{ChangeRequest, Precondition};
use stoa_protocol::consequence::Consequence;
use stoa_protocol::extension::options::{AllowOverlap, Documentation, StreamName};
use stoa_protocol::extension::{Extended, Extension, Extensions, Omission, replacements};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::history::{HistoryDefinition, HistorySetting};
use stoa_protocol::logging::log_name;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::view::ViewDefinition;

use crate::fan_out::FanOut;
use crate::line_diff::differences;
use crate::{ConsequenceJson, Loss};

/// Whether to delete the definitions that the files omit from the projects they define.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delete {
    /// Keep them.
    Nothing,
    /// Delete them, but fail if a project with several feature groups would lose all of them, which suggests a missing
    /// file.
    Some,
    /// Delete them unconditionally.
    All,
}

/// A document before and after a change.
#[derive(Debug, Default)]
struct Pair {
    before: Document,
    after: Document,
    /// Those that were measured, even if they are harmless.
    consequences: Vec<Consequence>,
    /// Whether the catalog can take the change only with or after a rebuild.
    awaits_rebuild: bool,
}

/// The definitions that are written as one YAML document.
#[derive(Debug, Default, PartialEq)]
struct Document {
    definition: Option<Definition>,
    about: Option<About>,
    history: Option<HistoryDefinition>,
    location: Option<Definition>,
    extensions: Extensions,
}

/// A change to one definition.
#[derive(Debug, serde::Serialize, utoipa::ToSchema)]
pub struct Change {
    /// `create`, `change` or `delete`.
    action: &'static str,
    name: String,
    /// The definition before the change, as YAML.
    before: Option<String>,
    after: Option<String>,
    /// Present if the change deletes rows or Kafka checkpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<Loss>,
    /// What it destroys or breaks. Each kind must be accepted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    consequences: Vec<ConsequenceJson>,
}

/// The differences between a set of definitions and the catalog.
#[derive(Debug)]
pub struct Changes {
    pairs: BTreeMap<DefinitionId, Pair>,
    /// In dependency order.
    wanted: Vec<Definition>,
    rebuilds: Vec<FullName>,
    /// The fan-out of new and changed views. Only a plan determines it.
    pub(crate) fan_outs: BTreeMap<DefinitionId, FanOut>,
}

impl Changes {
    /// Compares definitions with the catalog. Their extensions are left unchanged.
    pub async fn find(
        client: &Client<impl Transport>,
        wanted: Vec<Definition>,
        delete: Delete,
    ) -> anyhow::Result<Self> {
        let mut found = Self::find_extended(client, wanted.into(), delete).await?;
        found.pairs.values_mut().for_each(|pair| pair.after.extensions.clone_from(&pair.before.extensions));
        Ok(found)
    }

    /// Compares extensions too. Those that `wanted` omits are removed, unless they are from a newer release. Apply the
    /// result with [`Self::request_extended`].
    pub async fn find_extended(
        client: &Client<impl Transport>,
        wanted: Extended<Vec<Definition>>,
        delete: Delete,
    ) -> anyhow::Result<Self> {
        let Extended { base: wanted, extensions: mut wanted_extensions, omissions, .. } = wanted;
        let deletes = delete != Delete::Nothing;
        let all_of = |definitions: &[Definition]| {
            let metadata = |definition: &Definition| match definition.id() {
                DefinitionId::Of(subject) => Some(DefinitionId::About(subject)),
                _ => None,
            };
            let ids = definitions.iter().flat_map(|definition| [Some(definition.id()), metadata(definition)]).flatten();
            // Older nodes cannot decode the ID of a history setting or location, so those are fetched separately.
            ids.filter(|id| !id.is_history() && !id.is_location()).collect::<BTreeSet<_>>()
        };
        let ids: Vec<DefinitionId> = all_of(&wanted).into_iter().collect();
        let Extended { base: mut known, extensions: mut known_extensions, .. } =
            client.definitions_extended(if deletes { &[] } else { &ids }).await?;
        if deletes {
            let projects: BTreeSet<&str> = wanted.iter().filter_map(project_defined).collect();
            let ids: BTreeSet<DefinitionId> = ids.into_iter().collect();
            known.retain(|known| {
                ids.contains(&known.id().document()) || of_project(known).is_some_and(|of| projects.contains(of))
            });
            // A log stays as long as its view does.
            crate::remove_logs(&mut known, |view| ids.contains(view));
        } else {
            let group = |id| if let DefinitionId::Of(Subject::Group(name)) = id { Some(name) } else { None };
            let groups: Vec<_> = known.iter().map(Definition::id).filter_map(group).collect();
            known.extend(client.history_settings(&groups).await?.into_iter().map(Definition::History));
            let projects: Vec<&str> = known.iter().filter_map(project_defined).collect();
            known.extend(client.locations(&projects).await?);
        }
        let mut pairs: BTreeMap<DefinitionId, Pair> = BTreeMap::new();
        for (definitions, is_after) in [(&known, false), (&wanted, true)] {
            for definition in definitions {
                let pair = pairs.entry(definition.id().document()).or_default();
                let side = if is_after { &mut pair.after } else { &mut pair.before };
                match definition.clone() {
                    Definition::About(about) => side.about = Some(about),
                    Definition::History(history) => side.history = Some(history),
                    location @ Definition::Location(_) => side.location = Some(location),
                    definition => side.definition = Some(definition),
                }
            }
        }
        for (id, pair) in &mut pairs {
            let states_quota = pair.after.about.as_ref().is_some_and(|about| about.quota.is_some());
            pair.merge_omitted(id, deletes);
            if let DefinitionId::Of(subject) = id {
                pair.before.extensions = known_extensions.remove(subject).unwrap_or_default();
                pair.after.extensions = wanted_extensions.remove(subject).unwrap_or_default();
                pair.after.extensions.keep_unknown(&pair.before.extensions);
                pair.after.extensions.keep::<StreamName>(&pair.before.extensions);
                if !states_quota {
                    pair.after.extensions.keep::<MemoryQuota>(&pair.before.extensions);
                }
            }
        }
        let found = Self { pairs, wanted, rebuilds: Vec::new(), fan_outs: BTreeMap::new() };
        found.check_omissions(&omissions)?;
        if delete == Delete::Some {
            found.check_keeps_a_group()?;
        }
        Ok(found)
    }

    /// Fails if a document omits a field that it must state.
    fn check_omissions(&self, omissions: &[(FullName, Omission)]) -> anyhow::Result<()> {
        let refusals = BTreeSet::from_iter(omissions.iter().filter_map(|(name, omission)| {
            let Pair { before, after, .. } = self.pairs.get(&DefinitionId::Of(Subject::Group(name.clone())))?;
            Some(format!("group {name}: {}", crate::omissions::refusal(omission, before.group(), after.group()?)?))
        }));
        ensure!(refusals.is_empty(), "{}", Vec::from_iter(refusals).join("\n"));
        Ok(())
    }

    /// Fails if a project with several feature groups would lose all of them.
    fn check_keeps_a_group(&self) -> anyhow::Result<()> {
        let mut groups: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for (id, pair) in &self.pairs {
            if let (DefinitionId::Of(Subject::Group(name)), Some(_)) = (id, &pair.before.definition) {
                let (all, gone) = groups.entry(&name.project).or_default();
                (*all, *gone) = (*all + 1, *gone + usize::from(pair.is_deleted()));
            }
        }
        match groups.iter().find(|(_, (all, gone))| *all > 1 && all == gone) {
            None => Ok(()),
            Some((project, (all, _))) => bail!(
                "project {project} would lose all of its {all} feature groups and their rows; if no file \
                 is missing, use --delete-all"
            ),
        }
    }

    /// The numbers of created, changed, deleted and unchanged definitions, in that order.
    pub fn counts(&self) -> [usize; 4] {
        let count = |is: fn(&Pair) -> bool| self.pairs.values().filter(|pair| is(pair)).count();
        [count(Pair::is_new), count(Pair::is_changed), count(Pair::is_deleted), count(Pair::is_unchanged)]
    }

    /// The feature groups whose definitions change, before and after.
    pub(crate) fn changed_groups(&self) -> impl Iterator<Item = (&GroupDefinition, &GroupDefinition)> {
        self.pairs
            .values()
            .filter_map(|pair| pair.before.group().zip(pair.after.group()))
            .filter(|(old, new)| old != new)
    }

    /// Assigns each consequence to the definition that causes it.
    pub(crate) fn set_consequences<'a>(&mut self, consequences: impl Iterator<Item = &'a Consequence>) {
        let logs = self.pairs.keys().filter_map(|id| match id {
            DefinitionId::Of(Subject::View(view)) => Some((Subject::Group(log_name(view)).to_string(), id.clone())),
            _ => None,
        });
        let causes = BTreeMap::from_iter(logs.chain(self.pairs.keys().map(|id| (id.to_string(), id.clone()))));
        for consequence in consequences {
            if let Some(pair) = causes.get(&consequence.subject).and_then(|id| self.pairs.get_mut(id)) {
                pair.consequences.push(consequence.clone());
            }
        }
    }

    /// The feature groups that must be rebuilt first, once [`crate::plan_rebuilds`] has looked for them.
    pub fn rebuilds(&self) -> &[FullName] {
        &self.rebuilds
    }

    /// Defers a feature group, and the definitions that can refer to its new features.
    pub(crate) fn add_rebuild(&mut self, group: FullName, consequences: Vec<Consequence>) {
        let is_it = |project: &str, name: &str, version| {
            (project, name, version) == (&*group.project, &*group.name, group.version)
        };
        let new = self.changed_groups().map(|(_, new)| new).filter(|new| is_it(&new.project, &new.name, new.version));
        let names = new.flat_map(|new| &new.features).flat_map(|feature| feature.aliases.iter().chain([&feature.name]));
        let names = BTreeSet::from_iter(names.cloned());
        // One that names an unknown feature stays in the request, so that it is rejected before the rebuild.
        let are_known = |read: Vec<&String>| !read.is_empty() && read.into_iter().all(|name| names.contains(name));
        for pair in self.pairs.values_mut() {
            pair.awaits_rebuild |= match &pair.after.definition {
                Some(Definition::Group(of)) => is_it(&of.project, &of.name, of.version),
                Some(Definition::Grant(of)) => {
                    is_it(&of.project, &of.group, of.version) && are_known(Vec::from_iter(&of.features))
                }
                Some(Definition::Source(of)) => of.group == group,
                other => other.as_ref().and_then(Definition::view).is_some_and(|view| {
                    let read = view.features.iter().filter(|of| is_it(&of.project, &of.group, of.version));
                    are_known(read.map(|of| &of.feature).collect())
                }),
            };
        }
        self.set_consequences(consequences.iter());
        self.rebuilds.push(group);
    }

    /// What the changes destroy or break, as far as they have been assessed.
    pub fn consequences(&self) -> impl Iterator<Item = &Consequence> {
        self.pairs.values().flat_map(Pair::harms)
    }

    /// The hazards that show in the definitions themselves. The cluster can find more.
    pub(crate) fn hazards(&self) -> Vec<Hazard> {
        let mut hazards = Vec::new();
        for (id, pair @ Pair { before, after, .. }) in &self.pairs {
            if pair.is_deleted() {
                hazards.extend(Hazard::of_deletion(id));
            }
            let [old, new] =
                [before, after].map(|of| [of.definition.clone(), of.history.clone().map(Definition::History)]);
            for (old, new) in old.into_iter().zip(new).filter_map(|(old, new)| old.zip(new)) {
                hazards.extend(Hazard::of_change((&old, &before.extensions), (&new, &after.extensions)));
            }
        }
        hazards
    }

    /// The views that are created or changed.
    pub(crate) fn changed_views(&self) -> impl Iterator<Item = (&DefinitionId, &ViewDefinition)> {
        let changed = self.pairs.iter().filter(|(_, pair)| !pair.is_unchanged());
        changed.filter_map(|(id, pair)| Some((id, pair.after.definition.as_ref()?.view()?)))
    }

    /// A project's pool after the changes, if the project is among the definitions.
    pub(crate) fn pool_of(&self, project: &str) -> Option<&str> {
        let about = self.project(project)?.after.about.as_ref();
        Some(about.and_then(|about| about.pool.as_deref()).unwrap_or(SHARED_POOL))
    }

    /// Whether the changes assign a project to other clusters.
    pub(crate) fn relocates(&self, project: &str) -> bool {
        self.project(project).is_some_and(|pair| pair.before.location != pair.after.location)
    }

    fn project(&self, name: &str) -> Option<&Pair> {
        self.pairs.get(&DefinitionId::Of(Subject::Project(name.to_owned())))
    }

    /// Whether the catalog would stay unchanged.
    pub fn is_empty(&self) -> bool {
        self.pairs.values().all(Pair::is_unchanged)
    }

    /// Builds the change request. Its preconditions make it fail if the affected definitions have changed since the
    /// comparison.
    pub fn request(&self) -> ChangeRequest {
        self.request_for(&|pair| !pair.awaits_rebuild)
    }

    /// What a rebuild of a feature group changes: its definition and its existing sources. The rest is left to an apply.
    pub fn redefinition(&self, group: &FullName) -> Redefinition {
        let own = Subject::Group(group.clone());
        let is_included = |pair: &Pair| match &pair.before.definition {
            Some(Definition::Source(source)) => source.group == *group,
            other => other.as_ref().and_then(Definition::subject).as_ref() == Some(&own),
        };
        let (request, mut change) = (self.with_extensions(self.request_for(&is_included)), Redefinition::default());
        (change.definitions, change.extensions) = (request.base.definitions, request.extensions);
        change.definitions.retain(|definition| match definition {
            Definition::About(about) => about.subject == own,
            other => matches!(other, Definition::Group(_) | Definition::Source(_)),
        });
        change.extensions.remove(&own);
        change
    }

    fn request_for(&self, is_included: &dyn Fn(&Pair) -> bool) -> ChangeRequest {
        let changing = || self.pairs.iter().filter(|(_, pair)| !pair.is_unchanged() && is_included(pair));
        let has_metadata = |subject: &Subject| {
            self.wanted.iter().any(|wanted| matches!(wanted, Definition::About(about) if about.subject == *subject))
        };
        let (mut seen, mut resets) = (Vec::new(), Vec::new());
        for (id, Pair { before, after, .. }) in changing() {
            let mut note = |id, known: Option<Definition>| {
                seen.push(Precondition { id, fingerprint: known.as_ref().map_or(0, Definition::fingerprint) });
            };
            note(id.clone(), before.definition.clone());
            if let DefinitionId::Of(Subject::Group(name)) = id
                && before.history != after.history
                && after.definition.is_some()
            {
                note(DefinitionId::History(name.clone()), before.history.clone().map(Definition::History));
            }
            if let Some(location) = after.location.as_ref().filter(|_| before.location != after.location) {
                note(location.id(), before.location.clone());
            }
            if let DefinitionId::Of(subject) = id
                && before.about != after.about
                && after.definition.is_some()
            {
                note(DefinitionId::About(subject.clone()), before.about.clone().map(Definition::About));
                resets.extend((!has_metadata(subject)).then(|| Definition::About(About::nothing(subject.clone()))));
            }
        }
        let changes = |definition: &&Definition| {
            let pair = &self.pairs[&definition.id().document()];
            match definition {
                _ if !is_included(pair) => false,
                // `history: false` must not need cluster version 12.
                Definition::History(_) => pair.before.history != pair.after.history,
                Definition::Location(_) => pair.before.location != pair.after.location,
                _ => !pair.is_unchanged(),
            }
        };
        // Send the definitions as given, not merged with the catalog's, because they may reset earlier settings.
        let definitions = self.wanted.iter().filter(changes).cloned().chain(resets).collect();
        let gone = changing().filter(|(_, pair)| pair.is_deleted()).map(|(id, _)| id.clone()).collect();
        ChangeRequest { definitions, gone, seen }
    }

    /// [`Self::request`] with extensions.
    pub fn request_extended(&self) -> Extended<ChangeRequest> {
        self.with_extensions(self.request())
    }

    fn with_extensions(&self, mut request: ChangeRequest) -> Extended<ChangeRequest> {
        let extensions = replacements(&request.definitions, |subject| {
            let Pair { before, after, .. } = &self.pairs[&DefinitionId::Of(subject.clone())];
            [Some(&before.extensions), Some(&after.extensions)]
        });
        for seen in &mut request.seen {
            if matches!(&seen.id, DefinitionId::Of(subject) if extensions.contains_key(subject)) {
                seen.fingerprint ^= self.pairs[&seen.id].before.extensions.fingerprint();
            }
        }
        Extended::new(request, extensions)
    }

    /// Formats the plan for the user, with a line diff of the YAML for each changed definition.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for (id, pair) in self.pairs.iter().filter(|(_, pair)| !pair.is_unchanged()) {
            let (sign, lines) = match (pair.is_new(), pair.is_deleted()) {
                (true, _) => ('+', String::new()),
                (_, true) => ('-', String::new()),
                _ => ('~', differences(&document(&pair.before), &document(&pair.after))),
            };
            out += &format!("{sign} {id}\n{lines}");
            out.extend(pair.harms().map(|consequence| format!("    ! {}\n", consequence.message)));
            out.extend(self.fan_outs.get(id).map(|fan_out| format!("    {fan_out}\n")));
            out.extend(
                pair.after
                    .definition
                    .as_ref()
                    .and_then(crate::aggregates::memory_note)
                    .map(|note| format!("    {note}\n")),
            );
        }
        out
    }

    /// Lists the changes in machine-readable form.
    pub fn list(&self) -> Vec<Change> {
        let action = |pair: &Pair| match (pair.is_new(), pair.is_deleted()) {
            (true, _) => "create",
            (_, true) => "delete",
            _ => "change",
        };
        let text = |side: &Document| side.definition.as_ref().map(|_| document(side));
        let all = self.pairs.iter().filter(|(_, pair)| !pair.is_unchanged());
        all.map(|(id, pair)| Change {
            action: action(pair),
            name: id.to_string(),
            before: text(&pair.before),
            after: text(&pair.after),
            loss: Loss::among(&pair.consequences),
            consequences: ConsequenceJson::all(pair.harms()),
        })
        .collect()
    }

    /// The definitions that were compared with the catalog, changed or not.
    pub(crate) fn wanted(&self) -> &[Definition] {
        &self.wanted
    }

    /// The sources that read their records differently, and keep their checkpoints.
    pub(crate) fn corrected_sources(&self) -> Vec<&SourceDefinition> {
        let kept = self
            .pairs
            .values()
            .filter(|pair| pair.is_changed() && !pair.awaits_rebuild && pair.consequences.is_empty());
        let mapping = |source: &SourceDefinition, options: &Extensions| {
            let mut source = source.clone();
            (source.description, source.dead_letter_topic) = Default::default();
            let shapes_rows = |name: &str| ![AllowOverlap::NAME, Documentation::NAME, StreamName::NAME].contains(&name);
            (source, Vec::from_iter(options.fields().filter(|(name, _)| shapes_rows(name))))
        };
        kept.filter_map(|Pair { before, after, .. }| match (&before.definition, &after.definition) {
            (Some(Definition::Source(old)), Some(Definition::Source(source)))
                if mapping(old, &before.extensions) != mapping(source, &after.extensions) =>
            {
                Some(source)
            }
            _ => None,
        })
        .collect()
    }

    /// The rows and checkpoints that the changes delete, by the name of their definition.
    pub fn losses(&self) -> BTreeMap<String, Loss> {
        self.pairs.iter().filter_map(|(id, pair)| Some((id.to_string(), Loss::among(&pair.consequences)?))).collect()
    }

    /// The catalog's current YAML document for each definition that was compared.
    pub fn before(&self) -> impl Iterator<Item = String> {
        self.pairs.values().filter(|pair| !pair.is_new()).map(|pair| document(&pair.before))
    }
}

impl Document {
    fn group(&self) -> Option<&GroupDefinition> {
        if let Some(Definition::Group(group)) = &self.definition { Some(group) } else { None }
    }
}

impl Pair {
    /// Computes the resulting document by carrying over what the new one omits. A document without metadata keeps the
    /// old metadata, unless `deletes` is set. Access rules, personal data flags, history and location always stay until
    /// they are replaced explicitly.
    fn merge_omitted(&mut self, id: &DefinitionId, deletes: bool) {
        let (DefinitionId::Of(subject), Some(_)) = (id, &self.after.definition) else { return };
        let history = self.after.history.take().or_else(|| self.before.history.clone());
        self.after.history = history.filter(|history| history.setting != HistorySetting::Off);
        self.after.location = self.after.location.take().or_else(|| self.before.location.clone());
        let known = self.before.about.as_ref();
        let metadata = match &self.after.about {
            Some(metadata) => metadata.over(known),
            None if deletes => About::nothing(subject.clone()).over(known),
            None => return self.after.about.clone_from(&self.before.about),
        };
        self.after.about = (!metadata.is_empty()).then_some(metadata);
    }

    fn harms(&self) -> impl Iterator<Item = &Consequence> {
        self.consequences.iter().filter(|consequence| !consequence.is_harmless())
    }

    fn is_new(&self) -> bool {
        self.before.definition.is_none()
    }
    fn is_deleted(&self) -> bool {
        self.after.definition.is_none()
    }
    fn is_unchanged(&self) -> bool {
        self.before == self.after
    }
    fn is_changed(&self) -> bool {
        !self.is_unchanged() && !self.is_new() && !self.is_deleted()
    }
}

/// The name of the project that a definition declares. Files that declare a project are taken to contain all of it.
fn project_defined(definition: &Definition) -> Option<&str> {
    match definition {
        Definition::Project(project) => Some(&project.name),
        _ => None,
    }
}

/// The project that owns a feature group, grant, view or source, or the metadata of one.
fn of_project(definition: &Definition) -> Option<&str> {
    match definition {
        Definition::Group(group) => Some(&group.project),
        Definition::Grant(grant) => Some(&grant.project),
        Definition::View(view) => Some(&view.project),
        Definition::OnDemandView(of) => Some(&of.view.project),
        Definition::Source(source) => Some(&source.project),
        Definition::History(history) => Some(&history.group.project),
        Definition::About(About { subject: subject @ (Subject::Group(_) | Subject::View(_)), .. }) => subject.project(),
        Definition::Project(_) | Definition::Entity(_) | Definition::About(_) | Definition::Location(_) => None,
    }
}

fn document(Document { definition, about, history, location, extensions }: &Document) -> String {
    let history = history.as_ref().map(|history| history.setting);
    let parts = definition.iter().chain(location).map(|definition| write_document(definition, about.as_ref(), history));
    let mut text = parts.collect();
    append_extensions(&mut text, extensions);
    text
}
