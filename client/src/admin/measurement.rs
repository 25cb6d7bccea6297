//! Turns [hazards](stoa_protocol::hazard) into consequences, by counting what they would affect.
//!
//! A failed count is not an error, because the change may be the remedy for the outage. Its consequence has no count, and
//! so must be accepted.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::consequence::Consequence;
use stoa_protocol::escape;
use stoa_protocol::hazard::Hazard;
use stoa_protocol::history::HistoryReport;
use stoa_protocol::search::LineageRequest;
use stoa_protocol::statistics::ReaderStatistics;
use stoa_protocol::text::timestamp;

use crate::admin::usage::Usage;
use crate::cluster::client::Client;

/// A read counts as recent for this long, which covers a weekly job.
pub(super) const RECENT: Duration = Duration::from_secs(8 * 86_400);
/// The most readers, training sets or failures in one message. The rest are counted.
const NAMED_MAX: usize = 10;

/// A count, and the same in words.
type Measure = (Option<u64>, String);
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The consequences of some hazards.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    pub(super) all: Vec<(Hazard, Consequence)>,
    pub(super) has_failed_count: bool,
}

impl<T: Transport> Client<T> {
    pub(super) async fn measure(&self, hazards: Vec<Hazard>, deadline: Duration) -> Measurements {
        let is_of_use =
            |hazard: &&Hazard| matches!(hazard, Hazard::Readers(_) | Hazard::ViewReaders(_) | Hazard::TrainingSets(_));
        let subjects = Vec::from_iter(BTreeSet::from_iter(hazards.iter().filter(is_of_use).map(Hazard::subject)));
        let usages = Box::pin(self.usage(&subjects, deadline)).await;
        let mut found = Measurements::default();
        for hazard in hazards {
            let subject = hazard.subject();
            let (count, message) = match subjects.binary_search(&subject) {
                Ok(at) if is_of_use(&&hazard) => measure_use(&hazard, &usages[at]),
                _ => Box::pin(self.measure_data(&hazard, deadline)).await.unwrap_or_else(|error| {
                    found.has_failed_count = true;
                    (None, format!("{} ({error})", describe(&hazard, None)))
                }),
            };
            let message = escape::line(&message).to_string();
            found.all.push((
                hazard.clone(),
                Consequence { kind: hazard.kind(), subject: subject.to_string(), count, message },
            ));
        }
        found
    }

    async fn measure_data(&self, hazard: &Hazard, deadline: Duration) -> Result<Measure, Failure> {
        let counted = |count| (Some(count), describe(hazard, Some(count)));
        let name = match hazard.subject() {
            Subject::Source(source) => {
                let found = self.for_project(&source).await?.sources(Some(&source), deadline).await?;
                return Ok(counted(found.sources.iter().map(|source| source.partitions.len() as u64).sum()));
            }
            Subject::Group(name) if !matches!(hazard, Hazard::UngrantedViews(_)) => name,
            _ => return Ok((None, describe(hazard, None))),
        };
        let client = self.for_project(&name.project).await?;
        let group = client.group(&name.to_string()).await?;
        Ok(match hazard {
            Hazard::OldRows((_, ttl_us)) => match group.count_rows(Some(*ttl_us)).await? {
                0 => match group.count_rows(Some(i64::MIN)).await? {
                    0 => counted(0),
                    rows => (Some(rows), format!("{} early, unless written again", describe(hazard, Some(rows)))),
                },
                rows => counted(rows),
            },
            Hazard::Values(_) if client.is_offline(&name.to_string()).await? => (None, describe(hazard, None)),
            Hazard::Values((_, feature)) => {
                counted(group.count_rows_with_values(group.definition().feature(feature).as_slice()).await?)
            }
            Hazard::ModelInputs((_, aggregate)) => {
                let request = LineageRequest { of: hazard.subject(), feature: Some(aggregate.clone()) };
                let links = client.lineage(&request).await?.below.into_iter();
                let models = links.filter(|link| link.to.starts_with("model "));
                let models = BTreeSet::from_iter(models.map(|link| format!("{} ({})", link.to, link.from)));
                match models.len() as u64 {
                    // The cluster has found one, whose view the caller may not see.
                    0 => (None, format!("{} of another project", describe(hazard, None))),
                    count => {
                        (Some(count), format!("changes {aggregate}, an input of {}", list(&Vec::from_iter(models))))
                    }
                }
            }
            Hazard::LaterWrites((_, after_us)) => {
                let name = name.to_string();
                let current = client.fence_generation(&name, client.generations(&name).await?.current.id).await?;
                match current.written_us.filter(|us| us > after_us) {
                    Some(us) => (None, format!("{}, until {}", describe(hazard, None), timestamp(us))),
                    None if current.knows_last_write => counted(0),
                    None => {
                        (None, format!("{} (a restarted node cannot tell if there are any)", describe(hazard, None)))
                    }
                }
            }
            Hazard::OldHistory(_) => match client.history_report(&name, deadline).await? {
                Some(report) if report.rows > 0 => (None, describe(hazard, None)),
                _ => counted(0),
            },
            _ => match group.count_rows(None).await? {
                0 if client.is_offline(&name.to_string()).await? => {
                    (None, describe_offline(client.history_report(&name, deadline).await?))
                }
                rows => counted(rows),
            },
        })
    }

    /// `None` unless an archiver has reported a table.
    async fn history_report(&self, group: &FullName, deadline: Duration) -> Result<Option<HistoryReport>, Failure> {
        let status = self.histories(deadline).await?.into_iter().find(|status| status.group == *group);
        Ok(status.map(|status| status.report).filter(|report| !report.location.is_empty()))
    }
}

/// The message for a hazard to data.
fn describe(hazard: &Hazard, count: Option<u64>) -> String {
    let counted = |noun: &str| match count {
        Some(1) => format!("1 {noun}"),
        Some(count) => format!("{count} {noun}s"),
        None => format!("an unknown number of {noun}s"),
    };
    match hazard {
        Hazard::OnlineRows(_) => format!("stops reads, and archives and deletes {}", counted("online row")),
        Hazard::OldRows(_) => format!("the shorter TTL expires {}", counted("row")),
        Hazard::OldHistory(_) => "the shorter retention deletes all history before it".to_owned(),
        Hazard::Values((_, feature)) => format!("clears {feature} in {}", counted("row")),
        Hazard::Checkpoints(_) => format!("deletes {}", counted("Kafka checkpoint")),
        Hazard::ModelInputs((_, aggregate)) => format!("changes {aggregate}, an input of a model"),
        Hazard::LaterWrites(_) => "also undoes writes from over an hour after the rows were replaced".to_owned(),
        Hazard::UngrantedViews((_, project)) => {
            format!("deletes the views of project {project} that have lost their grant, with their named training sets")
        }
        _ => format!("deletes {}", counted("row")),
    }
}

fn describe_offline(report: Option<HistoryReport>) -> String {
    match report {
        Some(HistoryReport { rows, location, .. }) => format!(
            "deletes the rows that are not archived yet, and leaves {rows} stored {} in {location}",
            if rows == 1 { "row" } else { "rows" }
        ),
        None => "deletes the rows that are not archived yet; no archiver has reported a table".to_owned(),
    }
}

fn measure_use(hazard: &Hazard, usage: &Usage) -> Measure {
    let (effect, names, failures) = match hazard {
        Hazard::TrainingSets(_) => {
            ("deletes its named training sets", usage.training_sets.clone(), &usage.training_set_failures)
        }
        _ => {
            let is_affected = |reader: &&ReaderStatistics| match hazard {
                // The readers of a feature group's views belong to those views, which are dropped first.
                Hazard::Readers(Subject::Group(_)) => reader.view.is_empty(),
                Hazard::ViewReaders(_) => !reader.view.is_empty(),
                _ => true,
            };
            let recent = usage.readers.iter().filter(|reader| Duration::from_micros(reader.idle_us) < RECENT);
            ("breaks its recent readers", recent.filter(is_affected).map(describe_reader).collect(), &usage.failures)
        }
    };
    match (names.is_empty(), failures.is_empty()) {
        (_, true) => (Some(names.len() as u64), format!("{effect}: {}", list(&names))),
        (true, false) => (None, format!("{effect}, which could not be checked: {}", list(failures))),
        (false, false) => {
            (None, format!("{effect}: {}; others could not be checked: {}", list(&names), list(failures)))
        }
    }
}

fn describe_reader(reader: &ReaderStatistics) -> String {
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
pub(super) fn rounded(duration: Duration) -> String {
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
        let readers = readers.iter().map(|(who, view, hours)| ReaderStatistics {
            who: (*who).into(),
            view: (*view).into(),
            per_minute: 0,
            idle_us: hours * HOUR_US,
        });
        Usage { readers: readers.collect(), ..Usage::default() }
    }

    #[test]
    fn a_weekly_reader_is_recent_and_one_that_stopped_earlier_is_not() {
        let usage = read_by(&[("weekly", "shop/rank@1", 7 * 24), ("", "", 3), ("retired", "shop/rank@1", 8 * 24)]);
        let message = "breaks its recent readers: weekly (7 days ago), callers that you may not see (3 hours ago)";
        assert_eq!(measure_use(&Hazard::Readers(Subject::View(name())), &usage), (Some(2), message.into()));
    }

    #[test]
    fn the_readers_of_a_feature_group_are_those_with_or_those_without_a_view() {
        let usage = read_by(&[("ranker", "shop/old@1", 0), ("export", "", 0)]);
        let direct = measure_use(&Hazard::Readers(Subject::Group(name())), &usage);
        assert_eq!(direct, (Some(1), "breaks its recent readers: export (0 s ago)".into()));
        assert_eq!(measure_use(&Hazard::ViewReaders(name()), &usage).1, "breaks its recent readers: ranker (0 s ago)");
    }

    #[test]
    fn a_node_that_does_not_respond_may_have_readers_but_hides_no_training_set() {
        let usage = Usage { failures: (1..=12).map(|node| format!("node {node}")).collect(), ..Usage::default() };
        let (count, message) = measure_use(&Hazard::Readers(Subject::View(name())), &usage);
        assert!(count.is_none() && message.ends_with("node 10 and 2 more"), "{message}");
        assert_eq!(measure_use(&Hazard::TrainingSets(name()), &usage).0, Some(0));
    }
}
