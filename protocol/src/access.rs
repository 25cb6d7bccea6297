//! Who may do what with a project, and keys that stand for a role in one.

use std::fmt;

use crate::codec::{DecodeError, check_name};
use crate::quota::QuotaUse;

/// What a principal may do with a project; each may do what those before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Find and read.
    Reader,
    /// Write rows.
    Writer,
    /// Define, grant, and say who may do what.
    Owner,
}
crate::wire_enum!(Role { 1 => Reader, 2 => Writer, 3 => Owner });

impl Role {
    /// Every role with its name.
    pub const ALL: [(Self, &str); 3] = [(Self::Reader, "reader"), (Self::Writer, "writer"), (Self::Owner, "owner")];

    /// Reads a name.
    pub fn parse(text: &str) -> Result<Self, DecodeError> {
        let found = Self::ALL.iter().find(|(_, name)| *name == text).map(|(role, _)| *role);
        found.ok_or_else(|| DecodeError::invalid("a role", format!("{text:?}"), "reader, writer or owner"))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::ALL.iter().find(|(role, _)| role == self).expect("the table has every role").1)
    }
}

/// Stands for everybody in a list of principals.
pub const EVERYBODY: &str = "*";

/// Principals that a list holds at the most.
pub const PRINCIPALS_MAX: usize = 1_024;

/// Who may do what with a project, by principals. Who is in no list may do nothing with it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Access {
    /// Its owners.
    pub owners: Vec<String>,
    /// Who writes rows.
    pub writers: Vec<String>,
    /// Who reads.
    pub readers: Vec<String>,
    /// Who reads what is personal, beside its owners.
    pub personal: Vec<String>,
    /// How many reads of a million are written down.
    pub audit_reads: u32,
}
crate::wire_struct!(Access { owners: list, writers: list, readers: list, personal: list, audit_reads });

impl Access {
    /// The role of a principal.
    pub fn role(&self, principal: &str) -> Option<Role> {
        let has = |list: &[String]| list.iter().any(|known| known == principal || known == EVERYBODY);
        let lists = [(Role::Owner, &self.owners), (Role::Writer, &self.writers), (Role::Reader, &self.readers)];
        lists.into_iter().find(|(_, list)| has(list)).map(|(role, _)| role)
    }

    /// Whether a principal is in one of the lists by its own name.
    pub fn names(&self, principal: &str) -> bool {
        [&self.owners, &self.writers, &self.readers].into_iter().flatten().any(|known| known == principal)
    }

    /// Whether a principal may read what is personal.
    pub fn reads_personal(&self, principal: &str) -> bool {
        let mut may = self.personal.iter().chain(&self.owners);
        may.any(|known| known == principal || known == EVERYBODY)
    }
}

/// What stands before a token where a caller says who it is.
pub const TOKEN_MARK: &str = "Bearer ";
/// Bytes of a token: one that names some hundred groups.
pub const TOKEN_BYTES_MAX: usize = 32 << 10;

/// What every key begins with.
pub const KEY_MARK: &str = "stoa_";
/// Letters of a key by which it is known; they are no secret.
pub const KEY_PREFIX_BYTES: usize = 12;
/// Keys that a cluster holds at the most.
pub const KEYS_MAX: usize = 10_000;

/// A key as the cluster knows it: the secret itself is with its holder alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// The letters behind [`KEY_MARK`] by which it is known.
    pub prefix: String,
    /// What its owners call it. Several keys may have one name, while one takes the place of another.
    pub name: String,
    /// The project that it is for.
    pub project: String,
    /// What it may do there.
    pub role: Role,
    /// SHA-256 of the whole key, which has 192 bits of chance.
    pub hash: Vec<u8>,
    /// When it ends, in microseconds since 1970-01-01T00:00:00Z.
    pub expires_us: Option<i64>,
}
crate::wire_struct!(ApiKey { prefix, name, project, role, hash, expires_us });

impl ApiKey {
    /// Checks names and lengths.
    pub fn check(&self) -> Result<(), DecodeError> {
        check_name("the name of an API key", &self.name)?;
        let is_prefix = self.prefix.len() == KEY_PREFIX_BYTES && self.prefix.bytes().all(|b| b.is_ascii_alphanumeric());
        if !is_prefix || self.hash.len() != 32 {
            return Err(DecodeError::invalid(
                "an API key",
                format!("{:?}", self.prefix),
                "a 12-character prefix and a 32-byte hash",
            ));
        }
        Ok(())
    }
}

/// Changes or lists the keys of projects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeysRequest {
    /// Lists the keys of a project.
    List(String),
    /// Adds one.
    Add(ApiKey),
    /// Ends those of a name or prefix, from the moment that this is taken.
    Remove(KeyName),
}
crate::wire_enum!(KeysRequest { 1 => List(x), 2 => Add(x), 3 => Remove(x) });

/// Keys of a project by their name, or one by its prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName {
    /// The project.
    pub project: String,
    /// The name or prefix.
    pub name: String,
}
crate::wire_struct!(KeyName { project, name });

/// The keys that were listed, added or ended; without their hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysAnswer {
    /// The keys.
    pub keys: Vec<ApiKey>,
}
crate::wire_struct!(KeysAnswer { keys: list });

/// The records of a node are two chains, so that none pushes the other out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditChain {
    /// Of what was changed.
    Changes,
    /// Of who read and who was refused.
    Reads,
}
crate::wire_enum!(AuditChain { 1 => Changes, 2 => Reads });

/// Asks a node for its records of who did what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditRequest {
    /// Of which chain.
    pub chain: AuditChain,
    /// The number of the first one.
    pub from: u64,
}
crate::wire_struct!(AuditRequest { chain, from });

/// Some records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditAnswer {
    /// JSON objects, one a line.
    pub lines: Vec<u8>,
    /// The number to ask for next.
    pub next: u64,
    /// Whether there are more.
    pub more: bool,
}
crate::wire_struct!(AuditAnswer { lines, next, more });

/// Which projects state no access, so that every certificate of the cluster may do anything with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAnswer {
    /// Some of their names.
    pub open: Vec<String>,
    /// How many there are.
    pub total: u32,
    /// How many projects there are.
    pub projects: u32,
    /// How long ago the answering node has heard from the root group, in microseconds: rights are as old at the most.
    pub heard_us: u64,
    /// What projects with a quota use of the answering node.
    pub quotas: Vec<QuotaUse>,
    /// The pool of the answering node.
    pub pool: String,
}
crate::wire_struct!(OpenAnswer { open: list, total, projects, heard_us, quotas: list, pool });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_role_counts_and_everybody_is_anybody() {
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let access = Access {
            owners: list(&["anna"]),
            writers: list(&["load", "bert"]),
            readers: list(&["bert", "ranker"]),
            personal: list(&["ranker"]),
            audit_reads: 0,
        };
        let roles = ["anna", "load", "bert", "ranker", "carl"].map(|name| access.role(name));
        assert_eq!(roles, [Some(Role::Owner), Some(Role::Writer), Some(Role::Writer), Some(Role::Reader), None]);
        assert_eq!(["anna", "bert", "ranker"].map(|name| access.reads_personal(name)), [true, false, true]);
        assert_eq!(Access { readers: list(&[EVERYBODY]), ..access }.role("carl"), Some(Role::Reader));
        for (role, name) in Role::ALL {
            assert_eq!((Role::parse(name), role.to_string().as_str()), (Ok(role), name));
        }
    }
}
