//! Asks several clusters of a federation at once. A cluster that fails does not keep the others from answering.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{Transport, TransportError};
use stoa_protocol::about::FullName;
use stoa_protocol::federation::ClusterInfo;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::history::HistoryStatus;
use stoa_protocol::source_counts::SourceDetails;
use stoa_protocol::source_status::SourcesAnswer;
use stoa_protocol::training::TrainingSet;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::cluster::locate::{AsOf, project_of};
use crate::{AdminError, CallError, Client};

/// How long a listing waits for a member cluster, including the time to connect.
const MEMBER_LIMIT: Duration = Duration::from_secs(4);

/// A result from several clusters.
#[derive(Debug, Default)]
pub struct Gathered<V> {
    /// What the clusters that responded have.
    pub found: V,
    /// The other clusters, each with the reason.
    pub missing: Vec<(String, String)>,
}

impl<T: Transport> Client<T> {
    /// Runs `ask` in those clusters of `federation` that `is_wanted` accepts, concurrently and within `limit`.
    /// The error is `Forbidden` where the credentials are not valid. An API key or token is not sent there.
    pub async fn ask_clusters<V, F: Future<Output = Result<V, AdminError>>>(
        &self,
        federation: &FederationStatus,
        is_wanted: impl Fn(&str) -> bool,
        limit: Duration,
        ask: impl Fn(Self) -> F,
    ) -> Vec<(String, Result<V, ErrorBody>)> {
        let mut calls = Vec::new();
        for cluster in &federation.clusters {
            if is_wanted(&cluster.name) {
                calls.push(Box::pin(async {
                    let answer = stoa_env::timeout(limit, self.ask_cluster(federation, cluster, &ask)).await;
                    let late = |_| Err(ErrorBody::new(ErrorCode::NotReady, format!("no response within {limit:.1?}")));
                    (cluster.name.clone(), answer.unwrap_or_else(late))
                }));
            }
        }
        join_all(calls).await
    }

    /// The name of each project's cluster, by project. Empty in a standalone cluster. It needs no metadata leader.
    pub async fn clusters_of(&self, projects: BTreeSet<&str>) -> BTreeMap<String, String> {
        let mut clusters = BTreeMap::new();
        for project in projects {
            let Ok(Some(cluster)) = self.locate(project, AsOf::Seen).await else { break };
            clusters.insert(project.to_owned(), cluster.name);
        }
        clusters
    }

    /// [`Client::histories`] of this cluster and, in a home cluster, of its members. Unless `projects` is empty, only
    /// the members that have one of them are asked.
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_histories(
        &self,
        projects: &[&str],
        deadline: Duration,
    ) -> Result<Gathered<Vec<HistoryStatus>>, AdminError> {
        let ask = |client: Self| async move { client.histories(deadline).await };
        let own = self.histories(deadline).await?;
        self.add_members(own, |of| of.group.to_string(), projects, deadline, ask).await
    }

    /// Like [`Self::all_histories`], for [`Client::training_sets`].
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_training_sets(
        &self,
        view: Option<&FullName>,
        projects: &[&str],
        deadline: Duration,
    ) -> Result<Gathered<Vec<TrainingSet>>, AdminError> {
        let ask = |client: Self| async move { client.training_sets(view, deadline).await };
        let own = self.training_sets(view, deadline).await?;
        self.add_members(own, |of| of.name.clone(), projects, deadline, ask).await
    }

    /// Like [`Self::all_histories`], for [`Client::sources`]. The version and the time are this cluster's.
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_sources(&self, deadline: Duration) -> Result<Gathered<SourcesAnswer>, AdminError> {
        let ask = |client: Self| async move { Ok(client.sources(None, deadline).await?.sources) };
        let own = self.sources(None, deadline).await?;
        let all = self.add_members(own.sources, |of| of.definition.full_name(), &[], deadline, ask).await?;
        Ok(Gathered { found: SourcesAnswer { sources: all.found, ..own }, missing: all.missing })
    }

    /// Like [`Self::all_histories`], for [`Client::source_details`].
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_source_details(&self, deadline: Duration) -> Result<Gathered<SourceDetails>, AdminError> {
        let split = |all: &SourceDetails| {
            let sources = all.answer.sources.iter();
            Vec::from_iter(
                sources.map(|of| (of.clone(), (of.definition.full_name(), (all.extensions(of), all.counts(of))))),
            )
        };
        let ask = |client: Self| async move { Ok(split(&client.source_details(None, deadline).await?)) };
        let mut found = self.source_details(None, deadline).await?;
        let all = self.add_members(split(&found), |of| of.0.definition.full_name(), &[], deadline, ask).await?;
        (found.answer.sources, found.details) = all.found.into_iter().unzip();
        Ok(Gathered { found, missing: all.missing })
    }

    async fn add_members<V, F: Future<Output = Result<Vec<V>, AdminError>>>(
        &self,
        own: Vec<V>,
        name: fn(&V) -> String,
        projects: &[&str],
        deadline: Duration,
        ask: impl Fn(Self) -> F,
    ) -> Result<Gathered<Vec<V>>, AdminError> {
        let mut all = Gathered { found: own, missing: Vec::new() };
        let federation = match self.inner.shared.transport.reaches_other_clusters() {
            true => self.federation().await?,
            false => FederationStatus::default(),
        };
        if !federation.is_home() {
            return Ok(all);
        }
        let is_wanted = |cluster: &str| {
            let mut owned = federation.projects.iter().map(|of| &of.definition).filter(|of| of.cluster == cluster);
            cluster != federation.name && owned.any(|of| projects.is_empty() || projects.contains(&of.project.as_str()))
        };
        // Part of the deadline is left for the caller to respond.
        let answers = self.ask_clusters(&federation, is_wanted, MEMBER_LIMIT.min(deadline * 3 / 4), ask).await;
        // A cluster keeps the records of a project that has moved away.
        let is_in = |cluster: &str, item: &V| federation.primary(project_of(&name(item))) == cluster;
        all.found.retain(|item| is_in(&federation.name, item));
        for (cluster, answer) in answers {
            match answer {
                Ok(items) => all.found.extend(items.into_iter().filter(|item| is_in(&cluster, item))),
                Err(error) => all.missing.push((cluster, error.message)),
            }
        }
        all.found.sort_by_cached_key(name);
        Ok(all)
    }

    async fn ask_cluster<V, F: Future<Output = Result<V, AdminError>>>(
        &self,
        federation: &FederationStatus,
        cluster: &ClusterInfo,
        ask: &impl Fn(Self) -> F,
    ) -> Result<V, ErrorBody> {
        let client = self.for_cluster(cluster).await.map_err(|error| match refuses_certificate(&error) {
            true if !federation.is_home() => {
                let message =
                    "a member's own certificates are not valid in other clusters; use one of the home cluster";
                ErrorBody::new(ErrorCode::Forbidden, message)
            }
            _ => body_of(&error),
        })?;
        ask(client).await.map_err(|error| body_of(&error))
    }
}

/// Whether the peer rejected the client's certificate. Only the text distinguishes this from a peer that the client
/// does not trust.
fn refuses_certificate(error: &AdminError) -> bool {
    let AdminError::NotDone { last, .. } = error else { return false };
    matches!(&**last, CallError::Transport(TransportError::Untrusted { reason, .. }) if reason.contains("peer refused"))
}

fn body_of(error: &AdminError) -> ErrorBody {
    match error {
        AdminError::Rejected { error: last, .. } | AdminError::NotDone { last, .. } => last.to_body(),
        _ => ErrorBody::new(ErrorCode::BadRequest, error.to_string()),
    }
}
