//! What stands between a request and its answer: who asks, whether that one may, and whether there is quota left.
//!
//! - `passes.rs`: reads are judged once for each caller, view and version of the catalog.
//! - `quotas.rs`: what projects use; `readers.rs`: who reads what.

mod passes;
mod quotas;
mod readers;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use stoa_catalog::{Catalog, Who};
use stoa_env::{Clock, PeerIdentity};
use stoa_protocol::access::{ApiKey, KEY_MARK, KEY_PREFIX_BYTES};
use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};

pub use passes::Admitted;
use passes::Passes;
use quotas::{Charged, Quotas};
use readers::Readers;

/// The gate of one node.
pub struct Gate {
    node: NodeId,
    clock: Arc<dyn Clock>,
    passes: Passes,
    pub(super) quotas: Quotas,
    pub(super) readers: Readers,
}

/// Who asks, as it was proven.
#[derive(Debug)]
struct Proven {
    who: Who,
    /// When the proof ends, in microseconds since 1970-01-01T00:00:00Z.
    until_us: Option<i64>,
}

fn forbidden<T>(message: String) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(ErrorCode::Forbidden, message))
}

impl Gate {
    /// One that nobody has come through yet.
    pub fn new(node: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self { node, clock, passes: Passes::default(), quotas: Quotas::default(), readers: Readers::default() }
    }

    /// Who asks: a caller speaks for itself, and nodes for anybody. A key counts for what it stands for, whoever brings it.
    pub(super) fn who(&self, from: &PeerIdentity, caller: &Caller, catalog: &Catalog) -> Result<Who, ErrorBody> {
        self.prove(from, caller, catalog).map(|proven| proven.who)
    }

    /// Takes a request for the project that it counts for, if that has a quota. `named` is the project that the caller names.
    pub(super) fn charge(
        &self,
        catalog: &Catalog,
        who: &Who,
        named: &str,
        rows: usize,
        bytes: usize,
    ) -> Result<Option<Charged>, ErrorBody> {
        let account = catalog.quota_of(who, named).map(|quota| self.quotas.account(quota));
        account.map(|account| account.charge(rows, bytes, self.node, self.clock.boot())).transpose()
    }

    fn prove(&self, from: &PeerIdentity, caller: &Caller, catalog: &Catalog) -> Result<Proven, ErrorBody> {
        let named = caller.principal.as_str();
        if let Some(key) = named.strip_prefix(KEY_MARK) {
            return self.holder(named, key, catalog);
        }
        let who = match from {
            PeerIdentity::Node(_) if named.is_empty() => Who::Node,
            PeerIdentity::Node(_) => Who::Principal(named.to_owned()),
            PeerIdentity::Client(principal) if named.is_empty() || named == principal => {
                Who::Principal(principal.clone())
            }
            PeerIdentity::Client(principal) => {
                return forbidden(format!("the certificate is {principal}'s, and the request says it is from {named}"));
            }
        };
        Ok(Proven { who, until_us: None })
    }

    fn holder(&self, whole: &str, key: &str, catalog: &Catalog) -> Result<Proven, ErrorBody> {
        let known = key.get(..KEY_PREFIX_BYTES).and_then(|prefix| catalog.key(prefix));
        let hash = digest(&SHA256, whole.as_bytes());
        // What is compared is no secret: who knows a hash does not know the key.
        let Some(ApiKey { name, project, role, expires_us, .. }) = known.filter(|known| known.hash == hash.as_ref())
        else {
            return forbidden("there is no such key; it may have been ended".into());
        };
        if self.is_over(*expires_us) {
            return forbidden(format!("key {name} of project {project} has expired"));
        }
        Ok(Proven {
            who: Who::Key { name: name.clone(), project: project.clone(), role: *role },
            until_us: *expires_us,
        })
    }

    fn is_over(&self, until_us: Option<i64>) -> bool {
        until_us.is_some_and(|end| self.clock.wall().0 >= end)
    }
}
