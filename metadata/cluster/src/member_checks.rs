//! The checks that a home cluster must still make of its federation members, and the takeovers that it has refused. See
//! `docs/internals/federation.md`.

use stoa_protocol::MapVersion;
use stoa_protocol::failover::Takeover;
use stoa_protocol::tagged::Tag;
use stoa_protocol::versions::LOADS_VERSION;

use crate::ClusterMetadata;

pub(crate) const MEMBER_CHECKS: Tag<MemberChecks> = Tag::new(60);

#[derive(Default, PartialEq)]
pub(crate) struct MemberChecks {
    /// The members that have not synchronized since a timeline began, each with the revision before it.
    unchecked: Vec<(String, MapVersion)>,
    /// Takeovers without consent, each with the term that the project had at home.
    refused: Vec<Takeover>,
}
stoa_protocol::wire_struct!(MemberChecks { unchecked: list, refused: list });

/// The outcome of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberCheck {
    /// This member may get the revisions of the current timeline.
    Passed(String),
    /// A member may not take a project over while the project has this term.
    Refused(Takeover),
}
stoa_protocol::wire_enum!(MemberCheck { 1 => Passed(x), 2 => Refused(x) });

impl ClusterMetadata {
    /// If a member has not been checked since a restart, the highest revision that it can have without a rollback.
    pub fn unchecked_since(&self, member: &str) -> Option<MapVersion> {
        self.member_checks().unchecked.into_iter().find(|(name, _)| name == member).map(|(_, revision)| revision)
    }

    /// The projects that a member has taken over without consent.
    pub fn refused_takeovers(&self, member: &str) -> Vec<String> {
        self.member_checks().refused.into_iter().filter(|of| of.cluster == member).map(|of| of.project).collect()
    }

    /// Marks every member as unchecked. Call it before a timeline begins.
    pub(crate) fn require_member_checks(&mut self) {
        let mut checks = self.member_checks();
        let members =
            self.catalog.federation().filter(|of| of.is_home()).into_iter().flat_map(|of| of.clusters.iter().skip(1));
        let since = |name| self.unchecked_since(name).unwrap_or(self.map.version);
        checks.unchecked = members.map(|member| (member.name.clone(), since(&member.name))).collect();
        self.set_member_checks(&checks);
    }

    pub(crate) fn record_member_check(&mut self, check: &MemberCheck) {
        let mut checks = self.member_checks();
        match check {
            MemberCheck::Passed(member) => checks.unchecked.retain(|(name, _)| name != member),
            MemberCheck::Refused(takeover) => checks.refused.push(takeover.clone()),
        }
        checks.refused.dedup();
        self.set_member_checks(&checks);
    }

    fn member_checks(&self) -> MemberChecks {
        let mut checks: MemberChecks = self.fields.value(MEMBER_CHECKS).ok().flatten().unwrap_or_default();
        let catalog = &self.catalog;
        checks
            .refused
            .retain(|of| catalog.project(&of.project).is_some() && catalog.location(&of.project).term == of.term);
        checks
    }

    fn set_member_checks(&mut self, checks: &MemberChecks) {
        let is_stored = self.cluster_version >= LOADS_VERSION && *checks != MemberChecks::default();
        self.fields.set(MEMBER_CHECKS, is_stored.then_some(checks));
    }
}
