//! Finds a cluster through its seeds: when connecting, and again after all known nodes have become unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Address, Clock, Entropy, Peer, Transport};
use stoa_protocol::message::{Caller, Empty, Kind, encode_request};
use stoa_protocol::{ClusterId, ClusterMap, ErrorClass, MapVersion, Wire};

use crate::cluster::client::{CONNECT_DEADLINE, SEED_LIMIT};
use crate::cluster::exchange::{RequestParams, exchange};
use crate::cluster::retry::Backoff;
use crate::cluster::shared::Shared;
use crate::cluster::zone::CallerZone;
use crate::error::{CallError, ConnectError};

/// How often the client checks whether any node is still reachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Asks each seed in turn for the map, for at most [`CONNECT_DEADLINE`].
pub(crate) async fn bootstrap<T: Transport>(
    transport: &T,
    seeds: &[Address],
    zone: &str,
    caller: &Caller,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<(ClusterMap, CallerZone), ConnectError> {
    if seeds.is_empty() {
        return Err(ConnectError::NoSeeds);
    }
    let started = clock.boot();
    let deadline = started.plus(CONNECT_DEADLINE);
    let mut backoff = Backoff::default();
    let (mut last, mut tried) = (None, Vec::new());
    loop {
        let mut lookup_error = None;
        for seed in seeds {
            let found = match stoa_env::timeout(deadline.since(clock.boot()), seed.resolve()).await {
                Ok(Ok(found)) => found,
                Ok(Err(error)) => {
                    lookup_error = Some(format!("looking up {seed}: {error}"));
                    continue;
                }
                Err(_elapsed) => {
                    lookup_error = Some(format!("looking up {seed}: no response within {CONNECT_DEADLINE:?}"));
                    continue;
                }
            };
            for addr in found {
                let limit = SEED_LIMIT.min(deadline.since(clock.boot()));
                if limit.is_zero() {
                    lookup_error = Some(format!("timed out before contacting {seed}"));
                    continue;
                }
                if !tried.contains(&addr) {
                    tried.push(addr);
                }
                let contact = async {
                    let map = ask_for_map(transport, addr, caller, entropy, limit).await?;
                    let zone = CallerZone::resolve(zone, &map, transport, addr, caller, entropy, limit).await?;
                    Ok::<_, CallError>((map, zone))
                };
                match contact.await {
                    Ok(found) => return Ok(found),
                    Err(error) if error.class() == ErrorClass::Reject => return Err(ConnectError::Refused(error)),
                    // An earlier error is more informative than the expiry of our own deadline.
                    Err(_) if last.is_some() && clock.boot() >= deadline => {}
                    Err(error) => last = Some(error),
                }
            }
        }
        let pause = backoff.pause(Duration::ZERO, entropy.next_u64());
        let waited = clock.boot().since(started);
        if waited + pause >= CONNECT_DEADLINE || !backoff.attempt() {
            match (last, lookup_error) {
                (Some(last), _) => return Err(ConnectError::NotReached { seeds: tried, waited, last }),
                (None, Some(reason)) => return Err(ConnectError::Local { reason }),
                (None, None) => return Err(ConnectError::NoSeeds),
            }
        }
        stoa_env::sleep(pause).await;
    }
}

pub(crate) async fn ask_for_map<T: Transport>(
    transport: &T,
    addr: SocketAddr,
    caller: &Caller,
    entropy: &dyn Entropy,
    limit: Duration,
) -> Result<ClusterMap, CallError> {
    let (cluster, body) = send_map_request(transport, addr, &encode_request(caller, &Empty), entropy, limit).await?;
    check_map(addr, cluster, &body)
}

/// Returns the cluster that responded, and the body of its response.
pub(crate) async fn send_map_request<T: Transport>(
    transport: &T,
    addr: SocketAddr,
    body: &[u8],
    entropy: &dyn Entropy,
    limit: Duration,
) -> Result<(ClusterId, Bytes), CallError> {
    let params = RequestParams {
        kind: Kind::Map.into(),
        request_id: entropy.next_u64(),
        cluster: ClusterId(0),
        map_version: MapVersion(0),
        remaining: None,
    };
    let (header, body) =
        exchange(transport, Peer { addr, node: None }, params, body.into(), limit, &mut Default::default()).await?;
    Ok((header.cluster, body))
}

/// Decodes a map, and checks that it has nodes and belongs to the cluster in the frame header.
pub(crate) fn check_map(from: SocketAddr, cluster: ClusterId, body: &[u8]) -> Result<ClusterMap, CallError> {
    let invalid = |what: String| CallError::Unfit { from, what };
    let map = ClusterMap::from_bytes(body).map_err(|error| invalid(error.to_string()))?;
    if map.cluster != cluster || map.cluster == ClusterId(0) {
        return Err(invalid(format!("partition map of cluster {} in a frame from cluster {cluster}", map.cluster)));
    }
    if map.nodes.is_empty() || !map.nodes.is_sorted_by(|a, b| a.id < b.id) {
        return Err(invalid("partition map has missing or out-of-order nodes".to_owned()));
    }
    Ok(map)
}

/// Resolves the seeds again whenever no node responds, because all nodes may have restarted with other addresses. A
/// seed's IP address may also lead to a new node.
pub(crate) async fn rediscovery_loop<T: Transport>(shared: &Shared<T>, seeds: &[Address]) {
    loop {
        stoa_env::sleep(CHECK_INTERVAL).await;
        if !shared.all_are_ejected() {
            continue;
        }
        let caller = shared.caller.borrow().clone();
        for seed in seeds {
            for addr in seed.resolve().await.unwrap_or_default() {
                match ask_for_map(&shared.transport, addr, &caller, &*shared.entropy, SEED_LIMIT).await {
                    Ok(map) => shared.take_seed_map(Peer { addr, node: None }, map).await,
                    Err(error) => tracing::debug!(%addr, %error, "could not fetch the partition map from seed"),
                }
            }
        }
    }
}
