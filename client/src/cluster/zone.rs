//! Resolves the zone name that the caller gave to one of the cluster's zones, using the cluster's aliases.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use stoa_env::{Entropy, Transport};
use stoa_protocol::message::{Caller, Empty, encode_request};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::zone::{WANTS_ZONE_ALIASES, ZONE_ALIASES, ZoneAliases, stored_name};
use stoa_protocol::{ClusterMap, Wire};

use crate::cluster::bootstrap::send_map_request;
use crate::cluster::client::Client;
use crate::cluster::older_nodes::rejects_tagged_fields;
use crate::error::CallError;

impl<T: Transport> Client<T> {
    /// A message for the user if the caller named a zone that has no replica. It is also logged on connecting.
    pub fn zone_warning(&self) -> Option<String> {
        self.inner.shared.zone.warning(&self.map())
    }
}

#[derive(Debug, Clone)]
pub(crate) struct CallerZone {
    pub given: String,
    /// Its name in this cluster.
    pub resolved: String,
}

impl CallerZone {
    fn warning(&self, map: &ClusterMap) -> Option<String> {
        let Self { given, resolved } = self;
        let replicas = map.partitions_in_use().flat_map(|partition| &partition.replicas).chain(&map.root);
        let zones: BTreeSet<&str> =
            replicas.filter_map(|of| map.node(of.node)).map(|node| node.zone.as_str()).collect();
        if given.is_empty() || zones.contains(resolved.as_str()) {
            return None;
        }
        let zones = Vec::from_iter(zones).join(", ");
        Some(match has_zone(map, resolved) {
            true => format!("no replica is in zone {given:?}, so reads cross zones; replicas are in {zones}"),
            false => format!(
                "no node is in zone {given:?}, so reads may cross zones; use one of {zones}, or set STOA_ZONE_ALIASES on the nodes"
            ),
        })
    }

    /// Asks `seed` for its aliases only if the map lacks the zone.
    pub(crate) async fn resolve<T: Transport>(
        given: &str,
        map: &ClusterMap,
        transport: &T,
        seed: SocketAddr,
        caller: &Caller,
        entropy: &dyn Entropy,
        limit: Duration,
    ) -> Result<Self, CallError> {
        let (given, name) = (given.to_owned(), stored_name(given));
        if name.is_empty() || has_zone(map, &name) {
            return Ok(Self { given, resolved: name });
        }
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_ZONE_ALIASES, Some(&Empty));
        let body = encode_request(caller, &request);
        let aliases = match Box::pin(send_map_request(transport, seed, &body, entropy, limit)).await {
            Ok((_, body)) => Tagged::<ClusterMap>::from_bytes(&body)
                .and_then(|response| response.fields.value(ZONE_ALIASES))
                .map_err(|error| CallError::Unfit { from: seed, what: error.to_string() })?
                .unwrap_or_default(),
            Err(error) if rejects_tagged_fields(&error) => ZoneAliases::default(),
            Err(error) => return Err(error),
        };
        let resolved = aliases.zone_of(&name).filter(|zone| has_zone(map, zone)).unwrap_or(&name).to_owned();
        Ok(Self { given, resolved })
    }
}

fn has_zone(map: &ClusterMap, zone: &str) -> bool {
    map.nodes.iter().any(|node| node.zone == zone)
}
