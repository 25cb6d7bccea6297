//! What the controller stores in ConfigMaps. They survive `helm uninstall`.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// The keys and values of a ConfigMap or Secret.
pub type Data = BTreeMap<String, String>;

/// The ConfigMap `NAME-state`. Pods read all its keys except `state.json` as environment variables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    #[serde(skip)]
    pub cluster_id: String,
    /// Once set, empty disks never form a second cluster.
    #[serde(skip)]
    pub formed: bool,
    /// The `cluster.version_max` of node 1.
    #[serde(skip)]
    pub version_pin: u32,
    /// When the last pod was upgraded, while finalization is pending.
    pub upgraded_at: Option<i64>,
    pub finalized_at: i64,
    /// The number of pods in each StatefulSet.
    pub sizes: BTreeMap<String, u32>,
    /// Since when a StatefulSet has been overloaded.
    pub overloaded: BTreeMap<String, i64>,
    /// The nodes that the controller is draining, with their incarnations. Other drains are an operator's.
    pub draining: BTreeMap<u64, u64>,
    /// The last removed incarnation of each node.
    pub removed: BTreeMap<u64, u64>,
    pub removed_at: i64,
}

impl State {
    pub fn decode(data: &Data) -> anyhow::Result<Self> {
        let get = |key: &str| data.get(key).with_context(|| format!("the key {key} is missing"));
        Ok(Self {
            cluster_id: get("cluster-id")?.clone(),
            formed: get("bootstrap-nodes")? == "0",
            version_pin: get("version-pin")?.parse().context("version-pin")?,
            ..serde_json::from_str(get("state.json")?).context("state.json")?
        })
    }

    pub fn encode(&self) -> anyhow::Result<Data> {
        let removed: Vec<_> = self.removed.iter().map(|(node, directory)| format!("{node}:{directory:016x}")).collect();
        Ok(Data::from([
            ("cluster-id".into(), self.cluster_id.clone()),
            ("bootstrap-nodes".into(), if self.formed { "0" } else { "3" }.into()),
            ("version-pin".into(), self.version_pin.to_string()),
            ("removed".into(), removed.join(" ")),
            ("state.json".into(), serde_json::to_string(self)?),
        ]))
    }

    pub fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut state = self.clone();
        change(&mut state);
        state
    }
}

/// The ConfigMap `NAME-trust`: the trusted CAs by fingerprint. There are several during a rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trust(pub BTreeMap<String, Trusted>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trusted {
    pub pem: String,
    /// The CAs above it. Absent if an earlier controller wrote the entry.
    pub parents: Option<String>,
    pub expires_at: i64,
    /// When it had been written to every Secret.
    pub distributed_at: Option<i64>,
    /// When the last certificate that it signed was replaced.
    pub replaced_at: Option<i64>,
}

impl Trust {
    /// By file name. Stoa trusts only `ca.pem`. OpenSSL also needs the root of an intermediate CA.
    pub fn bundles(&self) -> Data {
        let own: String = self.0.values().map(|trusted| trusted.pem.as_str()).collect();
        let parents: String = self.0.values().filter_map(|trusted| trusted.parents.as_deref()).collect();
        Data::from([("https-ca.pem".into(), format!("{own}{parents}")), ("ca.pem".into(), own)])
    }

    pub fn decode(data: &Data) -> anyhow::Result<Self> {
        Ok(Self(serde_json::from_str(data.get("trust.json").map_or("{}", String::as_str))?))
    }

    pub fn encode(&self) -> anyhow::Result<Data> {
        let mut data = self.bundles();
        data.insert("trust.json".into(), serde_json::to_string(&self.0)?);
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_written() {
        let data: Data = serde_json::from_str(include_str!("../fixtures/state.json")).unwrap();
        let state = State::decode(&data).unwrap();
        assert_eq!((state.formed, state.version_pin, state.sizes["stoa-shared-b"]), (true, 12, 2));
        assert_eq!(state.encode().unwrap(), data);
    }
}
