//! The messages of access control: API keys, the audit log and a node's open projects. It also re-exports the roles
//! and access rules that they refer to.

use crate::model::quota::QuotaUse;

pub use crate::model::permissions::{
    Access, ApiKey, EVERYBODY, KEY_MARK, KEY_PREFIX_BYTES, KEYS_MAX, PRINCIPALS_MAX, Role, TOKEN_BYTES_MAX, TOKEN_MARK,
};

/// Lists or changes the API keys of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeysRequest {
    /// Lists the keys of a project.
    List(String),
    /// Adds a key.
    Add(ApiKey),
    /// Revokes the keys with a name or prefix, effective as soon as the request is applied.
    Remove(KeyName),
}
crate::wire_enum!(KeysRequest { 1 => List(x), 2 => Add(x), 3 => Remove(x) });

/// Selects a project's API keys by name, or one key by its prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName {
    /// The project.
    pub project: String,
    /// The name or prefix.
    pub name: String,
}
crate::wire_struct!(KeyName { project, name });

/// The API keys that were listed, added or revoked, without their hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysAnswer {
    /// The keys.
    pub keys: Vec<ApiKey>,
}
crate::wire_struct!(KeysAnswer { keys: list });

/// Selects one of a node's two audit logs, each a hash chain. They are separate, so that one cannot evict records of
/// the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditChain {
    /// Changes.
    Changes,
    /// Reads and denied requests.
    Reads,
}
crate::wire_enum!(AuditChain { 1 => Changes, 2 => Reads });

/// Asks a node for a page of its audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditRequest {
    /// The log to read.
    pub chain: AuditChain,
    /// The sequence number of the first record to return.
    pub from: u64,
}
crate::wire_struct!(AuditRequest { chain, from });

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditAnswer {
    /// The records, as one JSON object per line.
    pub lines: Vec<u8>,
    /// The sequence number at which the next page starts.
    pub next: u64,
    /// Whether more records follow.
    pub more: bool,
}
crate::wire_struct!(AuditAnswer { lines, next, more });

/// A node's access control status. It lists the open projects, which have no access rules and so give full access to
/// every certificate of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAnswer {
    /// The names of some of the open projects.
    pub open: Vec<String>,
    /// The number of open projects.
    pub total: u32,
    /// The number of all projects.
    pub projects: u32,
    /// Microseconds since the node last heard from the metadata group. Its permissions are at most this stale.
    pub heard_us: u64,
    /// The usage of this node by each project that has a quota.
    pub quotas: Vec<QuotaUse>,
    /// The node's pool.
    pub pool: String,
}
crate::wire_struct!(OpenAnswer { open: list, total, projects, heard_us, quotas: list, pool });
