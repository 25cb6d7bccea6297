//! Deprecated views and feature groups. Each is a notice, and becomes a problem if it is read after its removal date.

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::Catalog;
use stoa_protocol::FeatureView;
use stoa_protocol::about::{Deprecated, FullName, Subject};
use stoa_protocol::data_health::{Problem, kind};

use super::findings::Findings;
use super::{DataHealthMonitor, duration, yield_periodically};

const DAY_US: i64 = 86_400_000_000;
/// A problem lasts this long after the last read, so that a daily job keeps it up.
const RECENT_US: i64 = DAY_US + DAY_US / 12;

impl DataHealthMonitor {
    /// The definitions that this node has served after their removal dates.
    pub(super) fn overdue_problems(&self, catalog: &Catalog) -> Vec<Problem> {
        let now_us = self.clock.cluster_time_us();
        if !catalog.deprecations().any(|(_, notice)| overdue_us(notice, now_us) >= 0) {
            return Vec::new();
        }
        overdue_problems(catalog, &self.readers.idle_by_view(self.ctx.now()), now_us)
    }
}

/// `idle_us` has the time since the last read of each view, by its full name.
fn overdue_problems(catalog: &Catalog, idle_us: &BTreeMap<String, i64>, now_us: i64) -> Vec<Problem> {
    let problem = |(subject, notice): (&Subject, &Deprecated)| {
        // Only reads through views count for a feature group, because archivers, backups and mirrors read it too.
        let views = match subject {
            Subject::View(name) => vec![name.to_string()],
            _ => views_of(catalog, subject).into_iter().map(FeatureView::full_name).collect(),
        };
        let idle_us = views.iter().filter_map(|view| idle_us.get(view).copied()).min()?;
        if idle_us > RECENT_US.min(overdue_us(notice, now_us)) {
            return None;
        }
        let cause = format!("It was read {} ago, after its removal date: {notice}.", duration(idle_us));
        let remedy = remedy(subject)? + " If they need more time, postpone `deprecated.on`.";
        let mut problem = Problem::new(kind::DEPRECATED, "overdue", Some(subject.clone()), cause).with_remedy(&remedy);
        problem.is_warning = true;
        // Of the reports of several nodes, the one with the greatest first figure is kept.
        Some(problem.with_figure("last_read_us", (now_us - idle_us) as f64))
    };
    catalog.deprecations().filter_map(problem).collect()
}

/// Adds a notice for each deprecated definition that is not a problem, and for each view that reads a deprecated
/// feature group. Each is reported by the primary cluster of its project.
pub(super) async fn evaluate(catalog: &Catalog, findings: &mut Findings) {
    let overdue = findings.problems.iter().filter(|problem| problem.kind == kind::DEPRECATED);
    let overdue = BTreeSet::from_iter(overdue.filter_map(|problem| problem.subject.clone()));
    let is_primary = |subject: &Subject| subject.project().is_some_and(|project| catalog.is_primary(project));
    for (at, (subject, notice)) in Vec::from_iter(catalog.deprecations()).into_iter().enumerate() {
        yield_periodically(at).await;
        let Some(remedy) = remedy(subject) else { continue };
        if is_primary(subject) || overdue.contains(subject) {
            findings.add_evaluated(kind::DEPRECATED, Some(subject.clone()), None);
        }
        if is_primary(subject) && !overdue.contains(subject) {
            let cause = format!("The {subject} is {notice}.");
            let own = Problem::new(kind::DEPRECATED, "scheduled", Some(subject.clone()), cause);
            findings.notices.push(own.with_remedy(&remedy));
        }
        for view in views_of(catalog, subject) {
            let name = FullName { project: view.project.clone(), name: view.name.clone(), version: view.version };
            let view = Subject::View(name);
            if is_primary(&view) && catalog.deprecation(&view).is_none() {
                let cause = format!("The {view} reads {subject}, which is {notice}.");
                let remedy = "Define a version without that feature group, move the readers to it, and drop this one.";
                findings.notices.push(Problem::new(kind::DEPRECATED, "group", Some(view), cause).with_remedy(remedy));
            }
        }
    }
}

/// The time since the removal date began in UTC. It is negative before then.
fn overdue_us(notice: &Deprecated, now_us: i64) -> i64 {
    now_us.saturating_sub(i64::from(notice.on).saturating_mul(DAY_US))
}

/// The views that read a feature group. Other subjects have none.
fn views_of<'a>(catalog: &'a Catalog, subject: &Subject) -> Vec<&'a FeatureView> {
    let Subject::Group(name) = subject else { return Vec::new() };
    let group = catalog.group_named(&name.project, &name.name, name.version);
    group.into_iter().flat_map(|known| catalog.readers(known.group.id)).map(|known| &known.view).collect()
}

/// `None` for projects and entities, which are not read.
fn remedy(subject: &Subject) -> Option<String> {
    match subject {
        Subject::View(name) => {
            Some(format!("Move the readers that `stoa describe {name}` lists, then run `stoa drop view {name}`."))
        }
        Subject::Group(name) => {
            Some(format!("Retire the views that `stoa lineage {name}` lists, then run `stoa drop group {name}`."))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use stoa_catalog::ApplyContext;
    use stoa_definitions::parse_definitions;
    use stoa_protocol::PartitionSetId;
    use stoa_protocol::versions::CATALOG_VERSION;

    use super::*;

    const CATALOG: &str = "
{kind: project, name: shop}
---
{kind: entity, name: item, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: shop, name: row, version: 1, entity: item, features: [{name: n, type: Int32}]}
---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [item], features: [{group: shop/row@1, feature: n}],
 deprecated: {on: 1970-01-11}}
";

    #[test]
    fn only_a_recent_read_on_or_after_the_removal_date_is_a_problem() {
        let (mut catalog, sets) = (Catalog::default(), [("shared", PartitionSetId(1))].into());
        let mut context = ApplyContext { cluster_version: CATALOG_VERSION, sets, next_id: &mut 1 };
        catalog.define(&parse_definitions("", CATALOG).unwrap(), &mut context).unwrap();
        // In hours since the removal date began.
        let is_problem = |read: i64, now: i64| {
            let [read_us, now_us] = [read, now].map(|hours| 10 * DAY_US + hours * DAY_US / 24);
            !overdue_problems(&catalog, &[("shop/rank@1".to_owned(), now_us - read_us)].into(), now_us).is_empty()
        };
        let cases = [(-2, -1), (-1, 1), (0, 0), (5, 30), (5, 32)];
        assert_eq!(cases.map(|(read, now)| is_problem(read, now)), [false, false, true, true, false]);
    }
}
