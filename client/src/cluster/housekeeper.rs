//! The client's background task. It pings ejected peers, opens spare connections, refreshes the map, and finds the
//! cluster again when all known nodes are unreachable.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, pending};
use stoa_env::{Address, Channel, Transport};
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::{MapVersion, NodeId};

use crate::cluster::bootstrap::{check_map, rediscovery_loop};
use crate::cluster::client::{NODE_LIMIT, nodes_by_preference};
use crate::cluster::peers::PING_EVERY;
use crate::cluster::shared::Shared;

/// The pause between map fetches. Hundreds of responses can announce the same newer map.
const MAP_PAUSE: Duration = Duration::from_millis(20);

/// The pause between attempts to open spare connections. In a rolling restart, it is shorter than the time from one
/// node's start until the next node may stop.
const SPARE_CONNECTION_INTERVAL: Duration = Duration::from_millis(400);

/// How often an idle client checks for a newer map.
const IDLE_POLL: Duration = Duration::from_secs(10);

/// The client's one background task; it ends when its task group is dropped.
pub(crate) async fn housekeep<T: Transport>(shared: Arc<Shared<T>>, seeds: Vec<Address>) {
    // Concurrent loops, so that a slow ping does not delay a map refresh.
    tokio::join!(
        ping_loop(&shared),
        spare_connection_loop(&shared),
        map_refresh_loop(&shared),
        idle_poll_loop(&shared),
        rediscovery_loop(&shared, &seeds)
    );
}

async fn ping_loop<T: Transport>(shared: &Shared<T>) {
    // Pings can outlast an iteration, so that an unresponsive node does not delay the recovery of others.
    let mut pings = FuturesUnordered::new();
    loop {
        if pings.is_empty() {
            std::future::poll_fn(|context| shared.nodes().peers.poll_ejected(context)).await;
        }
        let running = pings.by_ref().chain(pending()).collect::<()>();
        // Checking at half the interval bounds how late a ping can be.
        let _never_ends = stoa_env::timeout(PING_EVERY / 2, running).await;
        let now = shared.now();
        let due = shared.nodes().peers.pings_due(now);
        pings.extend(due.into_iter().map(|node| ping(shared, node)));
    }
}

async fn ping<T: Transport>(shared: &Shared<T>, node: NodeId) {
    let Some(to) = shared.routes().peer(node) else { return };
    let good = shared.call(to, Kind::Ping, &shared.body(&Empty), PING_EVERY).await.is_ok();
    let now = shared.now();
    shared.nodes().peers.on_ping(node, good, now);
}

/// Opens connections before they are needed. Otherwise, when a zone is lost, all of its readers would start handshakes
/// at once with nodes that are busy with elections. A failed ping does not eject the node here, because the handshake
/// may take longer and continues in the background.
async fn spare_connection_loop<T: Transport>(shared: &Shared<T>) {
    loop {
        stoa_env::sleep(SPARE_CONNECTION_INTERVAL).await;
        join_all(unconnected(shared).into_iter().map(|node| ping(shared, node))).await;
    }
}

/// The nodes that a read may fail over to, that are not ejected, and that have no connection yet.
fn unconnected<T: Transport>(shared: &Shared<T>) -> Vec<NodeId> {
    let routes = shared.routes();
    let failover_nodes = {
        let peers = &shared.nodes().peers;
        let mut nodes = routes.failover_nodes(|node| peers.was_read(node));
        nodes.retain(|node| !peers.is_ejected(*node));
        nodes
    };
    let is_unconnected =
        |node: &NodeId| routes.peer(*node).is_some_and(|to| !shared.transport.is_connected(to, Channel::Client));
    failover_nodes.into_iter().filter(is_unconnected).collect()
}

/// Pings a node when none has been heard from for [`IDLE_POLL`], because every response carries the map version.
/// Otherwise an idle client would miss map changes, and could outlive all the nodes that it knows.
async fn idle_poll_loop<T: Transport>(shared: &Shared<T>) {
    loop {
        stoa_env::sleep(IDLE_POLL).await;
        let (routes, now) = (shared.routes(), shared.now());
        let nodes = nodes_by_preference(shared, &routes);
        if nodes.iter().any(|node| now.since(shared.nodes().peers.last_heard(*node)) < IDLE_POLL) {
            continue;
        }
        for to in nodes.into_iter().filter_map(|node| routes.peer(node)) {
            if shared.call(to, Kind::Ping, &shared.body(&Empty), NODE_LIMIT).await.is_ok() {
                break;
            }
        }
    }
}

async fn map_refresh_loop<T: Transport>(shared: &Shared<T>) {
    loop {
        shared.map_wanted_signal.notified().await;
        // The wanted version may never have been committed, so each signal causes only one round of fetches. The next
        // response that mentions the version signals again.
        fetch_map(shared).await;
        stoa_env::sleep(MAP_PAUSE).await;
    }
}

/// Asks each node in turn until one has the wanted map.
async fn fetch_map<T: Transport>(shared: &Shared<T>) {
    let routes = shared.routes();
    for node in nodes_by_preference(shared, &routes) {
        if !shared.map_is_wanted() {
            return;
        }
        let Some(to) = routes.peer(node) else { continue };
        let body = shared.body(&Empty);
        match shared.call_node(node, to, Kind::Map, &body, NODE_LIMIT).await {
            Ok(body) => match check_map(to.addr, routes.map().cluster, &body) {
                Ok(map) => shared.take_map(map),
                Err(error) => tracing::warn!(%node, %error, "rejected a partition map"),
            },
            Err(error) => tracing::debug!(%node, %error, "could not fetch the partition map from node"),
        }
    }
    let wanted = MapVersion(routes.map().version.0 + 1);
    tracing::debug!(%wanted, "no node has a newer partition map");
}
