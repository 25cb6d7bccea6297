//! Authentication, authorization and quotas. Start at [`Gate`].
//!
//! - `cache.rs` authorizes reads once per caller, view and catalog version.
//! - `quotas.rs` tracks what projects use, and `readers.rs` tracks who reads what.
//! - `read_sources.rs` finds the tenant of a read that has to wait.
//! - `read_size.rs` estimates the size of a read's response.
//! - `remote_nodes.rs` checks that the nodes of other clusters are members there.
//! - `tokens.rs` and `claims.rs` verify OpenID Connect tokens, and `key_fetches.rs` handles the rotation of signing
//!   keys.

pub(crate) mod cache;
mod claims;
mod key_fetches;
mod quotas;
mod read_size;
mod read_sources;
pub(super) mod readers;
mod remote_nodes;
mod signatures;
#[cfg(test)]
mod tests;
mod tokens;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use ring::digest::{SHA256, digest};
use stoa_catalog::{Catalog, Principal};
use stoa_env::{Background, Clock, PeerIdentity};
use stoa_protocol::access::{ApiKey, KEY_MARK, KEY_PREFIX_BYTES, TOKEN_MARK};
use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, Reader, Wire};
use stoa_raft::metadata::ClusterMetadata;

use self::cache::AuthorizationCache;
use self::quotas::{Charged, Quotas};
use self::read_sources::ReadSources;
use self::tokens::BadToken;
use super::admission::{Admission, Tenant};

pub use self::cache::Admitted;
pub use self::claims::ClaimRules;
pub use self::key_fetches::KeyFetches;
pub(crate) use self::read_size::SMALL_READ_BYTES;
pub(crate) use self::readers::Readers;
pub use self::remote_nodes::NodeLookups;
pub(crate) use self::remote_nodes::unlisted_node;
pub use self::tokens::{Issuer, IssuerOptions};

/// The retry delay for a token whose key is being fetched: about one request to the issuer.
const KEY_FETCH_RETRY_MS: u32 = 100;

/// Authenticates callers, authorizes their reads and enforces quotas on one node. Clones share their state.
#[derive(Clone)]
pub struct Gate {
    node: NodeId,
    clock: Arc<dyn Clock>,
    cache: Arc<AuthorizationCache>,
    read_sources: Arc<ReadSources>,
    /// The trusted token issuer, or the error for callers that present a token.
    issuer: Arc<RwLock<Result<Issuer, ErrorBody>>>,
    /// Incremented whenever `issuer` changes, to invalidate cached authorizations.
    issuer_version: Arc<AtomicU64>,
    /// Whether a token has arrived whose signature matches none of the issuer's keys.
    lacks_key: Arc<AtomicBool>,
    /// The progress of fetching the issuer's keys.
    pub key_fetches: Arc<KeyFetches>,
    /// The lookups of other clusters' nodes.
    pub node_lookups: Arc<NodeLookups>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) readers: Arc<Readers>,
}

/// An authenticated caller.
#[derive(Debug)]
struct Authenticated {
    who: Principal,
    /// When the credential expires, in microseconds since 1970.
    until_us: Option<i64>,
    /// Why the caller may have fewer permissions than expected.
    hint: Option<String>,
}

fn forbidden<T>(message: String) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(ErrorCode::Forbidden, message))
}

/// The error for a node certificate whose node is not in the cluster map.
pub(crate) fn not_a_member(node: NodeId, code: ErrorCode) -> ErrorBody {
    ErrorBody::new(code, format!("node {node} is not a member of the cluster, so its certificate can only ask to join"))
}

/// Identifies a node of another cluster. Only nodes of the federation's home cluster may act on behalf of the principal
/// in `named`, which their HTTP API does for its callers.
fn identify_remote_node(from: &PeerIdentity, named: &str, catalog: &Catalog) -> Result<Principal, ErrorBody> {
    let found = catalog.federation().and_then(|federation| {
        let cluster = federation.clusters.iter().find(|cluster| Some(cluster.id.0) == from.cluster())?;
        Some((&cluster.name, cluster.name == federation.home))
    });
    match found {
        None => forbidden("the caller's cluster is not part of this cluster's federation".into()),
        Some((name, _)) if named.is_empty() => Ok(Principal::Cluster(name.clone())),
        Some((_, true)) => Ok(Principal::Certificate(named.to_owned())),
        Some((name, false)) => forbidden(format!("the principals of cluster {name} are not valid in other clusters")),
    }
}

impl Gate {
    /// Creates a gate that trusts no token issuer yet.
    pub fn new(node: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self::with_background(node, clock.clone(), Background::new(clock))
    }

    pub(crate) fn with_background(node: NodeId, clock: Arc<dyn Clock>, background: Background) -> Self {
        Self {
            admission: Admission::new(node, clock.clone(), background),
            node,
            clock,
            cache: Arc::default(),
            read_sources: Arc::default(),
            issuer: Arc::new(RwLock::new(forbidden(format!(
                "node {node} does not accept tokens: `oidc` is not configured"
            )))),
            issuer_version: Arc::default(),
            lacks_key: Arc::default(),
            key_fetches: Arc::default(),
            node_lookups: Arc::default(),
            quotas: Arc::default(),
            readers: Arc::default(),
        }
    }

    /// Trusts an issuer and its keys from now on. An error gives the reason why the keys are unavailable; callers with
    /// a token then get a retryable error, and try another node.
    pub fn trust(&self, issuer: Result<Issuer, String>) {
        let unknown = |why| {
            ErrorBody::new(
                ErrorCode::NotReady,
                format!("node {} has no signing keys to verify tokens: {why}", self.node),
            )
        };
        *self.issuer.write().unwrap_or_else(PoisonError::into_inner) = issuer.map_err(unknown);
        self.issuer_version.fetch_add(1, Ordering::Release);
    }

    /// Whether a token that matches no key has arrived since the last call. The issuer may then have a new key.
    pub fn take_lacks_key(&self) -> bool {
        self.lacks_key.swap(false, Ordering::Relaxed)
    }

    /// Authenticates a caller. A client acts as its certificate's principal, and a node may act for any principal. An
    /// API key or token identifies its holder, whoever presents it.
    pub fn who(&self, from: &PeerIdentity, caller: &Caller, catalog: &Catalog) -> Result<Principal, ErrorBody> {
        self.authenticate(from, caller, catalog).map(|caller_identity| caller_identity.who)
    }

    /// The tenant that a caller's requests are charged to. `named` is the project that the caller specifies.
    pub fn tenant(&self, catalog: &Catalog, who: &Principal, named: &str) -> Tenant {
        self.admission.tenant(catalog, who, named)
    }

    /// The one tenant of all callers that are not authenticated.
    pub fn unauthenticated_tenant(&self) -> Tenant {
        self.admission.unauthenticated()
    }

    /// If a request was denied and the groups claim of its token could not be used, appends the reason to the message.
    pub fn explain(&self, body: &[u8], mut error: ErrorBody) -> ErrorBody {
        if error.code == ErrorCode::Forbidden
            && let Ok(caller) = Caller::get(&mut Reader::new(body))
            && let Some(token) = caller.principal.strip_prefix(TOKEN_MARK)
            && let Ok(Authenticated { hint: Some(hint), .. }) = self.authenticate_token(token)
        {
            error.message = format!("{} ({hint})", error.message);
        }
        error
    }

    /// Charges a request to its project, if that has a quota. `named` is the project that the caller specifies.
    pub(crate) fn charge(
        &self,
        catalog: &Catalog,
        who: &Principal,
        named: &str,
        rows: usize,
        bytes: usize,
    ) -> Result<Option<Charged>, ErrorBody> {
        let account = catalog.quota_of(who, named).map(|quota| self.quotas.account(quota));
        account.map(|account| account.charge(rows, bytes, self.node, self.clock.boot())).transpose()
    }

    /// As [`Self::charge`], for logged rows.
    pub(crate) fn charge_logged(
        &self,
        catalog: &Catalog,
        who: &Principal,
        named: &str,
        rows: usize,
        bytes: usize,
    ) -> Result<Option<Charged>, ErrorBody> {
        let account = catalog.quota_of(who, named).map(|quota| self.quotas.of_logs(quota));
        account.map(|account| account.charge(rows, bytes, self.node, self.clock.boot())).transpose()
    }

    /// Fails if the project has used up the quota of its change streams and scans, whose size is known only afterwards.
    pub(crate) fn check_stream_quota(&self, catalog: &Catalog, who: &Principal, named: &str) -> Result<(), ErrorBody> {
        let Some(quota) = catalog.quota_of(who, named) else { return Ok(()) };
        let account = self.quotas.of_streams(&self.quotas.account(quota));
        account.charge(0, 0, self.node, self.clock.boot()).map(|charged| charged.refund(0, 0))
    }

    /// Refuses a read from a node that is not a member. The fast path cannot wait to see whether it has just joined, so
    /// the error lets the caller try another replica.
    fn check_member(&self, from: &PeerIdentity, state: &ClusterMetadata) -> Result<(), ErrorBody> {
        match *from {
            PeerIdentity::Node(id) if NodeId(id) != self.node && state.excludes(NodeId(id)) => {
                Err(not_a_member(NodeId(id), ErrorCode::NotReady))
            }
            _ => Ok(()),
        }
    }

    fn authenticate(
        &self,
        from: &PeerIdentity,
        caller: &Caller,
        catalog: &Catalog,
    ) -> Result<Authenticated, ErrorBody> {
        let caller_identity = self.identify(from, caller, catalog)?;
        match catalog.federation().filter(|federation| federation.denies(&caller_identity.who)) {
            Some(federation) => {
                forbidden(format!("an operator has blocked {} in cluster {}", caller_identity.who, federation.name))
            }
            None => Ok(caller_identity),
        }
    }

    fn identify(&self, from: &PeerIdentity, caller: &Caller, catalog: &Catalog) -> Result<Authenticated, ErrorBody> {
        let named = caller.principal.as_str();
        if let Some(key) = named.strip_prefix(KEY_MARK) {
            return self.authenticate_key(named, key, catalog);
        }
        if let Some(token) = named.strip_prefix(TOKEN_MARK) {
            return self.authenticate_token(token);
        }
        let who = match from {
            _ if from.is_anonymous() => {
                return forbidden("a client without a certificate must send an API key or token".into());
            }
            _ if from.cluster().is_some() => identify_remote_node(from, named, catalog)?,
            PeerIdentity::Node(_) if named.is_empty() => Principal::Node,
            PeerIdentity::Node(_) => Principal::Certificate(named.to_owned()),
            PeerIdentity::Client(principal) if named.is_empty() || named == principal => {
                Principal::Certificate(principal.clone())
            }
            PeerIdentity::Client(principal) => {
                return forbidden(format!(
                    "the certificate belongs to {principal}, but the request names a different principal"
                ));
            }
        };
        Ok(Authenticated { who, until_us: None, hint: None })
    }

    fn authenticate_key(&self, full_key: &str, key: &str, catalog: &Catalog) -> Result<Authenticated, ErrorBody> {
        let known = key.get(..KEY_PREFIX_BYTES).and_then(|prefix| catalog.key(prefix));
        let hash = digest(&SHA256, full_key.as_bytes());
        // The comparison need not take constant time, because the hash does not reveal the key.
        let Some(ApiKey { name, project, role, expires_us, .. }) = known.filter(|known| known.hash == hash.as_ref())
        else {
            return forbidden("unknown API key; it may have been revoked".into());
        };
        if self.is_expired(*expires_us) {
            return forbidden(format!("API key {name} of project {project} has expired"));
        }
        Ok(Authenticated {
            who: Principal::Key { name: name.clone(), project: project.clone(), role: *role },
            until_us: *expires_us,
            hint: None,
        })
    }

    fn authenticate_token(&self, token: &str) -> Result<Authenticated, ErrorBody> {
        let issuer = self.issuer.read().unwrap_or_else(PoisonError::into_inner);
        let issuer = issuer.as_ref().map_err(Clone::clone)?;
        let verified = issuer.verify(token, self.clock.wall().0);
        verified.inspect(|holder| self.read_sources.remember_token(token, &holder.who)).or_else(|why| {
            if why == BadToken::BadSignature && issuer.lacks_key_of(token) && self.key_fetches.request(token) {
                let message = format!("cannot verify the token yet: {why}; node {} is fetching them again", self.node);
                return Err(ErrorBody {
                    retry_after_ms: KEY_FETCH_RETRY_MS,
                    ..ErrorBody::new(ErrorCode::NotReady, message)
                });
            }
            self.lacks_key.fetch_or(why == BadToken::BadSignature, Ordering::Relaxed);
            forbidden(format!("invalid token: {why}"))
        })
    }

    fn is_expired(&self, until_us: Option<i64>) -> bool {
        until_us.is_some_and(|end| self.clock.wall().0 >= end)
    }
}
