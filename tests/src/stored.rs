//! Everything that a feature group stores, for comparing two clusters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use stoa_client::Client;
use stoa_env::QuicTransport;

/// A client that may read closed projects.
pub async fn administrator(seeds: Vec<SocketAddr>, certs: &Path) -> anyhow::Result<Client<QuicTransport>> {
    Ok(Client::connect(seeds, "a", "", stoa_client::credentials(certs, "admin")?).await?)
}

/// The rows and tombstones of a feature group by key, as text with the event of each value.
pub async fn stored(client: &Client<QuicTransport>, group: &str) -> anyhow::Result<BTreeMap<Vec<u8>, String>> {
    let definition = client.group(group).await?.definition().clone();
    let (mut scan, mut rows) = (client.scan_stored(group).await?, BTreeMap::new());
    while let Some(page) = scan.next().await? {
        for row in page.rows.decode(&definition)? {
            let row = row?;
            let values: Vec<_> = definition.live_features().map(|(at, _)| &row.values[usize::from(at)]).collect();
            rows.insert(row.key.to_vec(), format!("{:?} deleted: {} {values:?}", row.event, row.deleted_us.is_some()));
        }
    }
    Ok(rows)
}

/// Fails unless a feature group has rows, and the same ones in both clusters.
pub async fn ensure_same(
    one: &Client<QuicTransport>,
    other: &Client<QuicTransport>,
    group: &str,
) -> anyhow::Result<()> {
    let (one, other) = (stored(one, group).await?, stored(other, group).await?);
    ensure!(!one.is_empty() && one.len() == other.len(), "{group}: {} and {} rows", one.len(), other.len());
    let differing = one.iter().zip(&other).find(|(one, other)| one != other);
    ensure!(differing.is_none(), "{group} differs: {differing:?}");
    Ok(())
}
