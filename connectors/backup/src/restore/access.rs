//! Decides which API keys, roles, grants and restrictions of a backup take effect.

use std::collections::{BTreeMap, BTreeSet};

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{About, Subject};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::revocation::{Effect, REVOCATIONS_MAX, Revocation, Revocations, Rule, RuleKind};

use super::{Action, RestoreOptions, Selection};
use crate::Error;
use crate::manifest::{REVOCATIONS, SavedCatalog};

type Records = BTreeMap<Rule, Revocation>;

/// What a restore does about access.
#[derive(Debug, Clone, Default)]
pub struct AccessReport {
    /// Each change to the cluster's access, other than that of a created definition as it last was.
    pub changes: Vec<String>,
    /// The changes that the backup calls for, and that need [`RestoreOptions::restore_access`].
    pub skipped: Vec<String>,
}

/// The outcome of an [`AccessPlan`].
pub(super) struct AccessChanges {
    pub report: AccessReport,
    new: Vec<Revocation>,
    requested: Vec<Revocation>,
}

impl AccessChanges {
    /// Gives the cluster the backups' records, so that they also apply to later restores and joins.
    pub async fn begin<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        Ok(client.merge_revocations(&self.new, Effect::Record).await?)
    }

    /// Makes the requested changes that restoring the entries has not made, because that only adds.
    pub async fn finish<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        Ok(client.merge_revocations(&self.requested, Effect::Apply).await?)
    }
}

pub(super) struct AccessPlan<'a> {
    options: &'a RestoreOptions,
    live: BTreeMap<Subject, &'a CatalogEntry>,
    /// The list of the chosen backup.
    saved: Records,
    /// The lists of the cluster and the backups together.
    merged: Records,
    /// What the cluster lacks of that.
    new: Vec<Revocation>,
    /// Whether an API key that the cluster lacks, and has no record of, is certain not to have been revoked there.
    trusts_absence: bool,
    /// For each subject, its entry in the backup and what is left of it without `restore_access`.
    entries: BTreeMap<Subject, [CatalogEntry; 2]>,
    /// The changes that `restore_access` makes to existing definitions.
    requested: Vec<Revocation>,
}

impl<'a> AccessPlan<'a> {
    /// Removes from the saved entries what must not be restored, and adds later restrictions.
    pub async fn prepare<T: Transport>(
        client: &Client<T>,
        (saved, newest): (&mut SavedCatalog, Option<&SavedCatalog>),
        live: &'a [CatalogEntry],
        options: &'a RestoreOptions,
    ) -> Result<Self, Error> {
        let (own, federation) = (client.revocations(None).await?, client.federation().await?);
        let is_member = federation.name != federation.home;
        if options.restore_access && (is_member || own.is_none()) {
            let why = if is_member { "works only in the home cluster" } else { "needs cluster version 15" };
            return Err(Error::Refused(format!("nothing was restored: --restore-access {why}")));
        }
        let list_of = |catalog: &SavedCatalog| catalog.fields.value(REVOCATIONS).ok().flatten();
        let (chosen, has_list) = (list_of(saved), own.is_some());
        let is_complete = own.as_ref().is_some_and(|own| own.records.len() < REVOCATIONS_MAX);
        let trusts_absence = is_complete && chosen.is_some() && !is_member;
        let (chosen, mut merged) = (by_rule(chosen), by_rule(own));
        let mut new = chosen.clone();
        new.extend(by_rule(newest.and_then(list_of)).into_iter().filter(|(rule, of)| of.count > count(&chosen, rule)));
        // The backup may be of another cluster, whose counts say nothing about what was revoked here.
        new.retain(|rule, of| {
            merged.get(rule).is_none_or(|own| of.count > own.count && (of.is_in_force() || !own.is_in_force()))
        });
        merged.extend(new.clone());
        let mut plan = Self {
            options,
            live: live.iter().filter_map(|entry| Some((entry.definition.subject()?, entry))).collect(),
            saved: chosen,
            merged,
            new: new.into_values().filter(|_| has_list).collect(),
            trusts_absence,
            entries: BTreeMap::new(),
            requested: Vec::new(),
        };
        for entry in &mut saved.entries {
            let Some(subject @ (Subject::Project(_) | Subject::Group(_))) = entry.definition.subject() else {
                continue;
            };
            let versions = [entry.clone(), plan.restrict(&subject, entry.clone())];
            if !plan.is_requested(&subject, entry) {
                entry.clone_from(&versions[1]);
            }
            plan.entries.insert(subject, versions);
        }
        Ok(plan)
    }

    /// Limits the plan to the steps of the restore.
    pub fn narrow(mut self, steps: &mut [(CatalogEntry, Action)]) -> Result<AccessChanges, Error> {
        let subjects = BTreeSet::from_iter(steps.iter().filter_map(|(entry, _)| entry.definition.subject()));
        self.new.retain(|of| matches!(self.options.selection, Selection::All) || subjects.contains(&of.rule.subject));
        let has_grantee = |record: &Revocation| {
            let grantee = record.rule.grantee().map(|name| Subject::Project(name.clone()));
            grantee.is_none_or(|project| subjects.contains(&project) || self.live.contains_key(&project))
        };
        let mut report = AccessReport::default();
        for (entry, action) in steps.iter_mut() {
            let Some((subject, [saved, restricted])) =
                entry.definition.subject().and_then(|subject| self.entries.get_key_value(&subject))
            else {
                continue;
            };
            let live = self.live.get(subject).copied();
            let mut rules = Rule::all_of(live.unwrap_or(restricted));
            if self.is_requested(subject, saved) {
                let changes = Vec::from_iter(self.changes(&rules, saved).filter(has_grantee));
                report.changes.extend(changes.iter().map(ToString::to_string));
                self.requested.extend(changes);
                continue;
            }
            if *action == Action::Replace {
                for added in self.changes(&rules, restricted).filter(|of| of.adds_rule() && has_grantee(of)) {
                    report.changes.push(added.to_string());
                    rules.insert(added.rule);
                }
            }
            if live.is_none() || self.options.selection.includes(&saved.definition.id()) {
                report.skipped.extend(self.changes(&rules, saved).filter(has_grantee).map(|of| of.to_string()));
            }
            // Without access rules, the entry also keeps those that change while the restore runs.
            if let Some(about) = entry.about.as_mut().filter(|_| live.is_some_and(|live| live.access().is_some())) {
                about.access = None;
            }
        }
        self.check_views(steps).map(|()| AccessChanges { report, new: self.new, requested: self.requested })
    }

    fn is_requested(&self, subject: &Subject, entry: &CatalogEntry) -> bool {
        self.options.restore_access
            && (self.options.selection.includes(&entry.definition.id()) || !self.live.contains_key(subject))
    }

    fn restrict(&self, subject: &Subject, mut entry: CatalogEntry) -> CatalogEntry {
        let live = self.live.get(subject);
        let records = self.merged.range(Rule::first(subject.clone())..).take_while(|(of, _)| of.subject == *subject);
        for (rule, record) in records.filter(|(rule, record)| record.count != count(&self.saved, rule)) {
            if record.is_in_force() {
                // The record of a dropped project has later access rules than the backup.
                if rule.kind == RuleKind::Closed {
                    rule.remove_from(&mut entry);
                }
                record.apply(&mut entry);
            } else if rule.is_restriction() && live.is_some() {
                record.apply(&mut entry);
            }
        }
        let Some(live) = live else { return entry };
        Rule::all_of(live).iter().filter(|rule| rule.is_restriction()).for_each(|rule| rule.add_to(&mut entry));
        if let Some((About { access, .. }, current)) = entry.about.as_mut().zip(live.access()) {
            *access = Some(current.clone());
        }
        // Definition files have no API keys, so a project that was applied again after a loss needs the backup's.
        entry.keys.retain(|key| self.trusts_absence && !live.keys.contains(key));
        entry.grants.retain(|grant| !self.live.contains_key(&Subject::Project(grant.to.clone())));
        entry
    }

    /// The changes from a set of rules to those of an entry.
    fn changes(&self, from: &BTreeSet<Rule>, to: &CatalogEntry) -> std::vec::IntoIter<Revocation> {
        let wanted = Rule::all_of(to);
        let changes = from.symmetric_difference(&wanted).filter(|rule| rule.applies_to(to)).map(|rule| {
            let count = count(&self.merged, rule);
            if wanted.contains(rule) { Revocation::added(rule, count, to) } else { Revocation::removed(rule, count) }
        });
        Vec::from_iter(changes).into_iter()
    }

    /// Refuses to remove a grant that a view needs, unless the restore replaces that view.
    fn check_views(&self, steps: &[(CatalogEntry, Action)]) -> Result<(), Error> {
        for record in self.requested.iter().filter(|record| record.is_in_force()) {
            let Rule { subject: subject @ Subject::Group(group), kind: RuleKind::Grant((name, to)), .. } = &record.rule
            else {
                continue;
            };
            let Some(feature) = self.live.get(subject).and_then(|live| live.feature(name)) else { continue };
            for definition in self.live.values().map(|live| &live.definition) {
                let Some(view) = definition.view().filter(|view| view.project == *to) else { continue };
                let (id, group) = (definition.id(), (&group.project, &group.name, group.version));
                if view
                    .features
                    .iter()
                    .any(|of| (&of.project, &of.group, of.version) == group && feature.is_called(&of.feature))
                    && !steps.iter().any(|(entry, action)| *action == Action::Replace && entry.definition.id() == id)
                {
                    return Err(Error::Refused(format!(
                        "nothing was restored: --restore-access would {record}, which {id} needs; drop the view first"
                    )));
                }
            }
        }
        Ok(())
    }
}

fn by_rule(list: Option<Revocations>) -> Records {
    list.unwrap_or_default().records.into_iter().map(|record| (record.rule.clone(), record)).collect()
}

fn count(records: &Records, rule: &Rule) -> u32 {
    records.get(rule).map_or(0, |record| record.count)
}
