//! Finds what depends on a view or feature group without being part of its definition: its readers, in every cluster
//! that serves it, and its named training sets.

use std::time::Duration;

use futures_util::future::{join, join_all};
use stoa_env::Transport;
use stoa_protocol::about::Subject;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::message::Kind;
use stoa_protocol::statistics::{OBSERVED_US, ReaderStatistics, StatisticsAnswer, StatisticsRequest, WANTS_OBSERVED};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, NodeId};

use crate::admin::measurement::{RECENT, rounded};
use crate::admin::statistics::NODE_LIMIT;
use crate::cluster::client::Client;
use crate::cluster::older_nodes::or_empty;
use crate::error::AdminError;

/// The subjects that are looked up at the same time. Each takes one request to every node.
const CONCURRENT_MAX: usize = 16;

/// The use of a view or feature group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Its readers, busiest first.
    pub readers: Vec<ReaderStatistics>,
    /// The names of a view's training sets.
    pub training_sets: Vec<String>,
    /// Why readers or training sets may be missing. It is empty if the result is complete.
    pub failures: Vec<String>,
    /// Those of the failures that can hide a training set.
    pub training_set_failures: Vec<String>,
}

impl Usage {
    fn failed(reason: String) -> Self {
        Self { failures: vec![reason.clone()], training_set_failures: vec![reason], ..Self::default() }
    }

    fn add(&mut self, other: Self) {
        self.readers = ReaderStatistics::merged([std::mem::take(&mut self.readers), other.readers].concat());
        self.training_sets.extend(other.training_sets);
        self.training_sets.sort();
        self.training_sets.dedup();
        self.failures.extend(other.failures);
        self.training_set_failures.extend(other.training_set_failures);
    }
}

impl<T: Transport> Client<T> {
    /// The use of each of these views and feature groups, in the same order. One that does not exist is unused. What
    /// cannot be determined within `deadline` is in [`Usage::failures`].
    pub async fn usage(&self, subjects: &[Subject], deadline: Duration) -> Vec<Usage> {
        let mut all = Vec::with_capacity(subjects.len());
        if subjects.is_empty() {
            return all;
        }
        let collect = async {
            let federation = self.federation().await?;
            for chunk in subjects.chunks(CONCURRENT_MAX) {
                let mut lookups = Vec::new();
                for subject in chunk {
                    lookups.push(Box::pin(self.usage_anywhere(subject, &federation, deadline)));
                }
                all.extend(join_all(lookups).await);
            }
            Ok::<_, AdminError>(())
        };
        let reason = match stoa_env::timeout(deadline, Box::pin(collect)).await {
            Ok(Ok(())) => return all,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {deadline:.1?}"),
        };
        all.resize(subjects.len(), Usage::failed(reason));
        all
    }

    async fn usage_anywhere(&self, subject: &Subject, federation: &FederationStatus, deadline: Duration) -> Usage {
        let mut locations = federation.projects.iter().map(|location| &location.definition);
        let location = locations.find(|of| Some(of.project.as_str()) == subject.project());
        let is_wanted = |cluster: &str| {
            cluster != federation.name && location.is_some_and(|of| of.clusters().any(|name| name == cluster))
        };
        let ask = |client: Self| async move { Ok(client.usage_here(subject, deadline).await) };
        // A cluster that is down must leave time to report what the others know.
        let others = self.ask_clusters(federation, is_wanted, deadline / 2, ask);
        let (mut usage, others) = join(self.usage_here(subject, deadline), others).await;
        for (cluster, found) in others {
            let mut found = found.unwrap_or_else(|error| Usage::failed(error.message));
            let failures = found.failures.iter_mut().chain(&mut found.training_set_failures);
            failures.for_each(|reason| reason.insert_str(0, &format!("cluster {cluster}: ")));
            usage.add(found);
        }
        usage
    }

    async fn usage_here(&self, subject: &Subject, deadline: Duration) -> Usage {
        let mut lookups = Vec::new();
        for node in Vec::from_iter(self.map().nodes.iter().map(|node| node.id)) {
            lookups.push(self.readers_at(node, subject, NODE_LIMIT.min(deadline / 2)));
        }
        let (of_nodes, mut usage) = join(join_all(lookups), self.training_sets_of(subject, deadline)).await;
        of_nodes.into_iter().for_each(|found| usage.add(found));
        usage
    }

    async fn training_sets_of(&self, subject: &Subject, deadline: Duration) -> Usage {
        let Subject::View(view) = subject else { return Usage::default() };
        match or_empty(self.training_sets(Some(view), deadline).await) {
            Ok(sets) => Usage { training_sets: sets.into_iter().map(|set| set.name).collect(), ..Usage::default() },
            Err(error) if is_elsewhere(&error) => Usage::default(),
            Err(error) => Usage::failed(error.to_string()),
        }
    }

    async fn readers_at(&self, node: NodeId, subject: &Subject, limit: Duration) -> Usage {
        let mut request = Tagged::from(StatisticsRequest { of: subject.clone(), partitions: Vec::new() });
        request.fields.set(WANTS_OBSERVED, Some(&true));
        let found = async {
            let answer: Tagged<StatisticsAnswer> =
                self.ask("statistics request", self.peer(node)?, Kind::Facts, &request, limit).await?;
            let observed = answer.fields.value(OBSERVED_US)?.map(Duration::from_micros).filter(|time| *time < RECENT);
            let failure = observed.map(|time| format!("node {node} knows only those of the last {}", rounded(time)));
            let failures = Vec::from_iter(failure);
            Ok::<_, AdminError>(Usage { readers: answer.message.readers, failures, ..Usage::default() })
        };
        match found.await {
            Ok(usage) => usage,
            Err(error) if is_elsewhere(&error) => Usage::default(),
            Err(error) => Usage { failures: vec![format!("node {node}: {error}")], ..Usage::default() },
        }
    }
}

/// Whether the cluster does not have the subject.
fn is_elsewhere(error: &AdminError) -> bool {
    let AdminError::Rejected { error, .. } = error else { return false };
    matches!(error.to_body().code, ErrorCode::NotFound | ErrorCode::WrongCluster)
}
