//! Describes who is affected if a view or feature group is dropped: its recent readers, and the named training sets
//! that are dropped with it.

use std::time::Duration;

use stoa_client::{AdminError, Client, Droppable, Usage};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::escape;
use stoa_protocol::statistics::ReaderStatistics;

/// A read counts as recent for this long, which covers a weekly job.
const RECENT: Duration = Duration::from_secs(8 * 86_400);
/// The most readers, training sets or failures in one warning. The rest are counted.
const NAMED_MAX: usize = 10;

/// What depends on a definition that is about to be dropped.
#[derive(Debug, Default)]
pub struct Dependents {
    warnings: Vec<String>,
    observed: Option<Duration>,
}

impl Dependents {
    /// Call it before the drop. Sources and grants have no dependents of this kind.
    pub async fn of_drop(client: &Client<impl Transport>, what: &Droppable, deadline: Duration) -> Self {
        // The drop itself reports an invalid name.
        let subject = match what {
            Droppable::View(name) => FullName::parse("the name", name).ok().map(Subject::View),
            Droppable::Group(name) => FullName::parse("the name", name).ok().map(Subject::Group),
            Droppable::Source(_) | Droppable::Grant { .. } => None,
        };
        let mut found = Self::of_all(client, subject.as_slice(), deadline).await.pop().unwrap_or_default();
        if let Some(group @ Subject::Group(_)) = subject {
            // Views that have lost their grant do not prevent the drop, and are dropped too.
            found.warnings.extend(match Box::pin(client.review_drop(what, deadline)).await {
                Ok(review) if review.warnings.is_empty() => None,
                Ok(review) if review.views.is_empty() => Some(format!("{group} has views that a drop deletes")),
                Ok(review) => Some(format!("{group} has views that a drop deletes: {}", list(&review.views))),
                Err(AdminError::Rejected { .. }) => None,
                Err(error) => Some(format!("{group} could not be checked for views: {error}")),
            });
        }
        found
    }

    pub(crate) async fn of_all(client: &Client<impl Transport>, subjects: &[Subject], deadline: Duration) -> Vec<Self> {
        let all = Box::pin(client.usage(subjects, deadline)).await;
        subjects.iter().zip(all).map(|(subject, usage)| Self::new(subject, &usage)).collect()
    }

    /// Messages for the user. There are none if the definition is known to be unused.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The reason to refuse a drop that is meant only for an unused definition.
    pub fn objection(&self) -> Option<String> {
        (!self.warnings.is_empty()).then(|| format!("nothing was dropped: {}", self.warnings.join("; ")))
    }

    /// A warning if a node has started so recently that it may have forgotten a recent reader.
    pub fn restart_warning(&self) -> Option<String> {
        let observed = self.observed.filter(|observed| *observed < RECENT)?;
        Some(format!("a node started {} ago, and does not know who read from it before", rounded(observed)))
    }

    fn new(subject: &Subject, usage: &Usage) -> Self {
        // Readers of a feature group's views belong to those views, which are dropped first or named.
        let is_affected = |reader: &&ReaderStatistics| {
            Duration::from_micros(reader.idle_us) < RECENT
                && (matches!(subject, Subject::View(_)) || reader.view.is_empty())
        };
        let readers = Vec::from_iter(usage.readers.iter().filter(is_affected).map(describe));
        let lists = [
            ("was recently read by", &readers),
            ("has named training sets, which a drop deletes:", &usage.training_sets),
            ("could not be checked for readers and training sets:", &usage.failures),
        ];
        let warnings = lists.into_iter().filter(|(_, items)| !items.is_empty());
        let warnings = warnings.map(|(text, items)| format!("{subject} {text} {}", escape::line(&list(items))));
        Self { warnings: warnings.collect(), observed: usage.observed }
    }
}

fn describe(reader: &ReaderStatistics) -> String {
    let who = if reader.who.is_empty() { "callers that you may not see" } else { &reader.who };
    format!("{who} ({} ago)", rounded(Duration::from_micros(reader.idle_us)))
}

fn list(items: &[String]) -> String {
    match items.split_at_checked(NAMED_MAX) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => items.join(", "),
    }
}

/// A duration in the largest unit of which it has at least two.
fn rounded(duration: Duration) -> String {
    let (seconds, units) = (duration.as_secs(), [("days", 86_400), ("hours", 3_600), ("minutes", 60)]);
    let (name, unit) = units.into_iter().find(|(_, unit)| seconds >= 2 * unit).unwrap_or(("s", 1));
    format!("{} {name}", seconds / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;

    fn name() -> FullName {
        FullName::parse("", "shop/rank@1").unwrap()
    }

    fn read_by(readers: &[(&str, &str, u64)]) -> Usage {
        let mut usage = Usage::default();
        usage.readers.extend(readers.iter().map(|(who, view, hours)| ReaderStatistics {
            who: (*who).into(),
            view: (*view).into(),
            per_minute: 0,
            idle_us: hours * HOUR_US,
        }));
        usage
    }

    #[test]
    fn a_weekly_reader_is_recent_and_one_that_stopped_earlier_is_not() {
        let usage = read_by(&[("weekly", "shop/rank@1", 7 * 24), ("", "", 3), ("retired", "shop/rank@1", 8 * 24)]);
        assert_eq!(
            Dependents::new(&Subject::View(name()), &usage).warnings(),
            ["view shop/rank@1 was recently read by weekly (7 days ago), callers that you may not see (3 hours ago)"]
        );
        let unused = Dependents::new(&Subject::View(name()), &read_by(&[("retired", "shop/rank@1", 8 * 24)]));
        assert_eq!(unused.objection(), None);
    }

    #[test]
    fn a_feature_group_lists_only_those_who_read_it_without_a_view() {
        let usage = read_by(&[("ranker", "shop/old@1", 0), ("export\njob", "", 0)]);
        assert_eq!(
            Dependents::new(&Subject::Group(name()), &usage).warnings(),
            [format!("group shop/rank@1 was recently read by {} (0 s ago)", escape::line("export\njob"))]
        );
    }

    #[test]
    fn an_incomplete_check_is_an_objection_and_long_lists_are_abbreviated() {
        let mut usage = Usage::default();
        usage.failures.extend((1..=12).map(|node| format!("node {node}")));
        let objection = Dependents::new(&Subject::View(name()), &usage).objection().unwrap();
        assert!(objection.contains("could not be checked") && objection.ends_with("node 10 and 2 more"), "{objection}");
    }

    #[test]
    fn a_restart_matters_only_while_it_can_hide_a_recent_reader() {
        let warning = |observed| Dependents { warnings: Vec::new(), observed: Some(observed) }.restart_warning();
        assert!(warning(Duration::from_secs(600)).unwrap().contains("started 10 minutes ago"));
        assert_eq!(warning(RECENT), None);
    }
}
