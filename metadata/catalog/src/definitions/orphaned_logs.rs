//! A log is *orphaned* once its view is dropped. Nothing then records what its columns mean or where they came from.
//!
//! Nodes run these checks before they propose a change or serve a read. They are no part of applying a command.

use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::logging::{Logging, STATUSES, log_name};
use stoa_protocol::revocation::RuleKind;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

use crate::definitions::log_columns::HiddenKey;
use crate::error::reject;
use crate::state::{Catalog, KnownView};

impl Catalog {
    /// Checks that a change gives no log a different view, and orphans none in which erasures could miss a person.
    /// `earlier` has the previous catalogs that the caller still knows, newest first.
    ///
    /// # Errors
    /// `Conflict`, with the remedy.
    pub fn check_views_of_logs(
        &self,
        (definitions, deleted): (&[&Definition], &[DefinitionId]),
        extensions: &ExtensionMap,
        earlier: &[&Self],
    ) -> Result<(), ErrorBody> {
        let kept_log = |view: &FullName| {
            let name = log_name(view);
            self.log_named(&name).filter(|_| !deleted.contains(&DefinitionId::Of(Subject::Group(name.clone()))))
        };
        for definition in definitions {
            let id = definition.id();
            let DefinitionId::Of(Subject::View(view)) = &id else { continue };
            let is_created = self.view_of(view).is_none() || deleted.contains(&id);
            let Some(log) = kept_log(view).filter(|_| is_created) else { continue };
            let mut with_log =
                std::iter::once(self).chain(earlier.iter().copied()).filter(|of| of.group(log.id).is_some());
            let logged = with_log.find_map(|catalog| catalog.view_of(view));
            // Only `logging` brings the log's personal marks up to date.
            let logs = extensions.get(&Subject::View(view.clone())).is_some_and(Extensions::has::<Logging>);
            if !logs || logged.is_none_or(|known| known.to_definition() != **definition) {
                let which = if logged.is_some() { "a different" } else { "an earlier, unknown" };
                let log = log.full_name();
                let message = format!(
                    "cannot create view {view}, because its log {log} has the rows of {which} definition. Only the same \
                     one with `logging` continues it. Use a new version, or first run `stoa drop group {log} --yes`, which leaves the log's table in its storage"
                );
                return reject(ErrorCode::Conflict, message);
            }
        }
        for id in deleted {
            if let DefinitionId::Of(Subject::View(view)) = id
                && let (Some(known), Some(log)) = (self.view_of(view), kept_log(view))
                && definitions.iter().all(|definition| definition.id() != *id)
            {
                self.check_may_orphan(known, log)?;
            }
        }
        Ok(())
    }

    /// For an orphaned log, the projects that have personal features which its view can have read: the log's own, and
    /// those with a current or revoked grant. A project can appear several times.
    pub(crate) fn possible_personal_owners<'a>(&'a self, log: &'a FeatureGroup) -> Vec<&'a str> {
        if log.logged_view().is_none_or(|view| self.view_of(&view).is_some()) {
            return Vec::new();
        }
        let mut own = self.groups_of_project(&log.project).filter(|group| !group.is_log());
        let own = own.any(|group| !self.personal_features(group).is_empty()).then_some(log.project.as_str());
        let granted = self.grants().filter(|grant| grant.to == log.project).flat_map(|grant| {
            let group = self.group_named(&grant.project, &grant.group, grant.version);
            grant.features.iter().map(move |feature| (group, feature))
        });
        let revoked = self.revocations(None).filter_map(|record| match (&record.rule.subject, &record.rule.kind) {
            (Subject::Group(of), RuleKind::Grant((feature, to))) if *to == log.project => {
                Some((self.group_named(&of.project, &of.name, of.version), feature))
            }
            _ => None,
        });
        let others = granted.chain(revoked).filter_map(|(known, feature)| {
            let group = &known?.group;
            self.personal_features(group).contains(&group.feature(feature)?).then_some(group.project.as_str())
        });
        own.into_iter().chain(others).collect()
    }

    /// Only the view tells that a log has values without their key. That matters as soon as they are marked personal.
    fn check_may_orphan(&self, known: &KnownView, log: &FeatureGroup) -> Result<(), ErrorBody> {
        let is_recorded =
            |alias: &String| log.features.iter().any(|of| of.name == STATUSES && of.aliases.contains(alias));
        let unrecorded = self.hidden_keys_of(known, |_| true).into_iter().find(|key| !is_recorded(&key.alias));
        unrecorded.map_or(Ok(()), |HiddenKey { feature, link, .. }| {
            let (view, log) = (known.view.full_name(), log.full_name());
            let message = format!(
                "cannot drop view {view} without its log, which lacks the key {link} of {feature}: if that feature \
                 became personal, erasures would miss it. Keep the view, or first remove its `logging` and run \
                 `stoa drop group {log} --yes`"
            );
            reject(ErrorCode::Conflict, message)
        })
    }

    pub(crate) fn view_of(&self, name: &FullName) -> Option<&KnownView> {
        self.view_named(&name.project, &name.name, name.version)
    }
}
