//! Finds the cluster of a federation that holds a project, and connects to it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use stoa_env::{Address, Bounds, Peer, Transport, TransportError};
use stoa_protocol::federation::ClusterInfo;
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::{ClusterId, ClusterMap, ErrorBody, ErrorClass, ErrorCode, MapVersion};
use tokio::sync::watch;

use crate::cluster::bootstrap::ask_for_map;
use crate::cluster::client::{Client, Inner, OPEN_DEADLINE};
use crate::cluster::shared::Shared;
use crate::cluster::zone::CallerZone;
use crate::error::{AdminError, CallError, admin_error, local_error};

/// How long another cluster's nodes get to respond. They are all asked at once.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// The pause while two clusters disagree about a project, as they do for a moment after a change.
const DISAGREEMENT_PAUSE: Duration = Duration::from_millis(50);
/// The most project locations that are cached. A full cache is cleared.
const LOCATIONS_MAX: usize = 4_096;

/// What a client knows about other clusters.
pub(crate) struct Clusters<T> {
    /// The caller that connected the client. Background requests to other clusters are made as that caller.
    owner: watch::Sender<Caller>,
    state: Mutex<Directory<T>>,
}

struct Directory<T> {
    connected: BTreeMap<ClusterId, Arc<Inner<T>>>,
    /// Where each project was last found, so that it can be found again while this cluster is down.
    last_cluster: BTreeMap<String, ClusterId>,
    /// This cluster's responses, each with the metadata version that it reflects.
    locations: BTreeMap<String, (MapVersion, Option<ClusterInfo>)>,
}

impl<T> Clusters<T> {
    pub(crate) fn new(owner: watch::Sender<Caller>) -> Self {
        let state = Directory { connected: BTreeMap::new(), last_cluster: BTreeMap::new(), locations: BTreeMap::new() };
        Self { owner, state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, Directory<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How current the location of a project must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AsOf {
    /// As of the newest metadata that the client has seen.
    Seen,
    /// As of the latest metadata, if the metadata leader responds.
    Now,
}

impl<T: Transport> Client<T> {
    /// A client of the cluster that accepts a project's writes, with the same credentials. Outside a federation, and
    /// for an unknown project, that is this cluster. `name` can also be `project/name@version`.
    ///
    /// Use it for writes, scans and change streams. [`Client::view`] finds the cluster by itself.
    ///
    /// # Errors
    /// [`AdminError`] if the cluster is unreachable or rejects the credentials.
    pub async fn for_project(&self, name: &str) -> Result<Self, AdminError> {
        let found = Box::pin(self.find_project(name, AsOf::Now)).await;
        found.map_err(|error| admin_error("connection to the project's cluster", error, OPEN_DEADLINE, 1))
    }

    /// As [`Client::for_project`], but if that fails and this cluster mirrors the project, this cluster.
    ///
    /// # Errors
    /// As for [`Client::for_project`].
    pub async fn for_project_or_mirror(&self, name: &str) -> Result<Self, AdminError> {
        let found = Box::pin(self.find_view(name)).await;
        found.map_err(|error| admin_error("connection to the project's cluster", error, OPEN_DEADLINE, 1))
    }

    /// A client of a cluster from [`Client::federation`], with the same credentials. Connections are reused.
    ///
    /// # Errors
    /// As for [`Client::for_project`].
    pub async fn for_cluster(&self, cluster: &ClusterInfo) -> Result<Self, AdminError> {
        let (origin, started) = (self.origin(), self.inner.shared.now());
        let connected = Box::pin(origin.connect_cluster(cluster)).await;
        connected.map_err(|error| admin_error("connection", error, self.inner.shared.now().since(started), 1))
    }

    /// Makes the next [`Client::for_cluster`] start from the cluster's seeds.
    pub fn forget_cluster(&self, id: ClusterId) {
        self.origin().inner.shared.clusters.lock().connected.remove(&id);
    }

    /// The cluster that serves a view: its project's primary or, failing that, this cluster if it mirrors the project.
    pub(crate) async fn find_view(&self, name: &str) -> Result<Self, CallError> {
        let error = match self.find_project(name, AsOf::Now).await {
            Ok(client) => return Ok(client),
            Err(error) => error,
        };
        let project = project_of(name);
        let is_elsewhere =
            self.inner.shared.clusters.lock().locations.get(project).is_some_and(|(_, found)| {
                found.as_ref().is_some_and(|cluster| cluster.id != self.inner.shared.cluster)
            });
        if is_elsewhere && let Ok(status) = self.federation().await {
            let mut projects = status.projects.iter().map(|location| &location.definition);
            if projects.any(|of| of.project == project && of.mirrors.contains(&status.name)) {
                return Ok(self.clone());
            }
        }
        Err(error)
    }

    /// Asks a cluster where the project is, then asks the cluster that it names, until one names itself.
    pub(crate) async fn find_project(&self, name: &str, as_of: AsOf) -> Result<Self, CallError> {
        let (origin, project) = (self.origin(), project_of(name));
        let shared = &origin.inner.shared;
        if !shared.transport.reaches_other_clusters() {
            return Ok(self.clone());
        }
        let last_found = shared.clusters.lock().last_cluster.get(project).copied();
        let mut asked = last_found.and_then(|id| origin.connected(id)).unwrap_or_else(|| origin.clone());
        let (end, mut hops) = (shared.now().plus(OPEN_DEADLINE), 0);
        loop {
            let (id, mut error) = (asked.inner.shared.cluster, None);
            asked = match asked.locate(project, as_of).await {
                Ok(Some(cluster)) if cluster.id == id => {
                    shared.clusters.lock().last_cluster.insert(project.to_owned(), id);
                    return origin.connect_cluster(&cluster).await;
                }
                Ok(Some(cluster)) => origin.connect_cluster(&cluster).await?,
                Err(error) if id == shared.cluster && error.class() != ErrorClass::Reject => return Err(error),
                // The caller's next request reports a rejection in its own terms.
                _ if id == shared.cluster => return Ok(asked),
                // A cluster that has left its federation keeps its projects.
                Ok(None) if as_of == AsOf::Seen && id == self.inner.shared.cluster => return Ok(asked),
                other => {
                    error = other.err();
                    origin.clone()
                }
            };
            hops += 1;
            if hops > 1 && shared.now() >= end {
                let message = format!("the cluster of project {project} has not synchronized with the home cluster");
                return Err(error.unwrap_or_else(|| local_error(message)));
            }
            if hops > 2 {
                stoa_env::sleep(DISAGREEMENT_PAUSE).await;
            }
        }
    }

    pub(crate) async fn locate(&self, project: &str, as_of: AsOf) -> Result<Option<ClusterInfo>, CallError> {
        if as_of == AsOf::Now {
            self.sync_version().await;
        }
        let (clusters, version) = (&self.inner.shared.clusters, self.inner.shared.newest_seen());
        if let Some((_, found)) =
            clusters.lock().locations.get(project).filter(|(known, _)| self.inner.shared.is_current_at(*known, version))
        {
            return Ok(found.clone());
        }
        let found: Option<ClusterInfo> = match self.fetch_no_sync(Kind::Locate, &project.to_owned()).await {
            // A node that does not know the request keeps its cluster out of any federation.
            Err(error) if error.refusal().is_some_and(|body| body.code == ErrorCode::BadRequest) => None,
            answer => answer?,
        };
        let locations = &mut clusters.lock().locations;
        if locations.len() >= LOCATIONS_MAX {
            locations.clear();
        }
        if !found.as_ref().is_some_and(is_withheld) {
            locations.insert(project.to_owned(), (version, found.clone()));
        }
        Ok(found)
    }

    /// The client that the user connected, with this one's caller.
    fn origin(&self) -> Self {
        self.inner.origin.as_ref().map_or_else(|| self.clone(), |origin| self.handle_for(origin, None))
    }

    fn handle_for(&self, other: &Inner<T>, origin: Option<Arc<Inner<T>>>) -> Self {
        let shared = Arc::new(other.shared.on_behalf(self.inner.shared.caller.clone()));
        Self { inner: Arc::new(Inner { shared, tasks: other.tasks.clone(), origin }) }
    }

    fn connected(&self, id: ClusterId) -> Option<Self> {
        let other = self.inner.shared.clusters.lock().connected.get(&id).cloned()?;
        Some(self.handle_for(&other, Some(self.inner.clone())))
    }

    async fn connect_cluster(&self, cluster: &ClusterInfo) -> Result<Self, CallError> {
        let shared = &self.inner.shared;
        if cluster.id == shared.cluster {
            return Ok(self.clone());
        }
        if is_withheld(cluster) {
            let message = "a token or API key is valid only in the home cluster and in its projects' clusters";
            let from = self.map().nodes.first().map_or(([0, 0, 0, 0], 0).into(), |node| node.addr);
            return Err(CallError::Refused { from, error: ErrorBody::new(ErrorCode::Forbidden, message) });
        }
        let transport =
            shared.transport.for_cluster(cluster.id.0, &cluster.contact.authorities).map_err(local_error)?;
        if let Some(known) = self.connected(cluster.id).filter(|known| !known.inner.shared.all_are_ejected()) {
            return Ok(known);
        }
        let seeds = cluster.seeds.iter().chain(&cluster.contact.addresses).filter_map(|seed| seed.parse().ok());
        let seeds: Vec<Address> = seeds.collect();
        let (seed, map) = self.probe(&transport, &seeds, cluster).await?;
        if let Some(known) = self.connected(cluster.id) {
            known.inner.shared.take_seed_map(seed, map).await;
            return Ok(known);
        }
        let caller = shared.clusters.owner.borrow().clone();
        let (given, entropy) = (&shared.zone.given, &*shared.entropy);
        let zone = CallerZone::resolve(given, &map, &transport, seed.addr, &caller, entropy, CONNECT_LIMIT).await?;
        let (clock, entropy, owner) = (shared.clock.clone(), shared.entropy.clone(), shared.clusters.owner.clone());
        let new = Self::start(Shared::new(transport, clock, entropy, owner, zone, map, Bounds::default()), seeds);
        let other = shared.clusters.lock().connected.entry(cluster.id).or_insert(new.inner).clone();
        Ok(self.handle_for(&other, Some(self.inner.clone())))
    }

    /// The first seed that responds, and its map.
    async fn probe(
        &self,
        transport: &T,
        seeds: &[Address],
        cluster: &ClusterInfo,
    ) -> Result<(Peer, ClusterMap), CallError> {
        let shared = &self.inner.shared;
        let caller = &shared.clusters.owner.borrow().clone();
        let no_address = || local_error(format!("no address of cluster {} could be resolved", cluster.name));
        let ask = |addr| async move {
            let map = ask_for_map(transport, addr, caller, &*shared.entropy, CONNECT_LIMIT).await?;
            match map.cluster == cluster.id {
                true => Ok((Peer { addr, node: None }, map)),
                false => Err(CallError::WrongCluster { from: addr, wanted: cluster.id, found: map.cluster }),
            }
        };
        let resolve_and_ask = |seed: Address| async move {
            let found = stoa_env::timeout(CONNECT_LIMIT, seed.resolve()).await.ok().and_then(Result::ok);
            first_ok(found.into_iter().flatten().map(ask).collect(), no_address()).await
        };
        first_ok(seeds.iter().cloned().map(resolve_and_ask).collect(), no_address()).await
    }
}

/// The first success, or `error` if there are no calls. A rejected certificate is more informative than a timeout or
/// reset.
async fn first_ok<A, F>(mut calls: FuturesUnordered<F>, mut error: CallError) -> Result<A, CallError>
where
    F: Future<Output = Result<A, CallError>>,
{
    while let Some(outcome) = calls.next().await {
        match outcome {
            Ok(answer) => return Ok(answer),
            Err(_) if matches!(error, CallError::Transport(TransportError::Untrusted { .. })) => {}
            Err(later) => error = later,
        }
    }
    Err(error)
}

/// Nodes leave out the addresses of a cluster that must not get the caller's secret.
fn is_withheld(cluster: &ClusterInfo) -> bool {
    cluster.seeds.is_empty() && cluster.contact.addresses.is_empty()
}

pub(crate) fn project_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(project, _)| project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_later_reset_does_not_hide_a_rejected_certificate() {
        let addr = ([127, 0, 0, 1], 1).into();
        let errors = [
            TransportError::Untrusted { addr, reason: "unknown issuer".to_owned() },
            TransportError::Broken { addr, reason: "reset".to_owned() },
        ];
        let calls = errors.map(|error| std::future::ready(Err::<(), _>(CallError::Transport(error))));
        let error = first_ok(calls.into_iter().collect(), local_error(String::new())).await.unwrap_err();
        assert!(error.to_string().contains("unknown issuer"), "{error}");
    }
}
