//! Revokes certificates, and makes this node's transports enforce the list.
//!
//! The list is enforced where connections are made, so requests need no check of their own. Simulated nodes have no
//! certificates, and revoke none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use serde_json::json;
use stoa_catalog::{Catalog, Principal};
use stoa_env::transport::credentials::PRINCIPAL_BYTES_MAX;
use stoa_env::transport::revocation::{PeerCertificate, authority_id};
use stoa_env::{Credentials, PeerIdentity};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::message::Empty;
use stoa_protocol::revoked_certificates::{
    CertificateId, Holder, PAGE_RECORDS_MAX, RevokeRequest, RevokedCertificates, RevokedList, Selection, Target,
};
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, Wire};
use stoa_raft::metadata::MetadataCommand;
use tokio::sync::watch;

use super::{Attempt, Metadata};
use crate::context::{PEER_TIMEOUT, lock};

/// The most records that a member cluster can add for its own CAs. Every node of the federation holds them in memory.
const MEMBER_RECORDS_MAX: usize = 10_000;
/// The most records for CAs that no cluster lists any more, with which members can still add records. A member reports
/// its own CAs, so it could otherwise avoid [`MEMBER_RECORDS_MAX`] by changing them.
const RETIRED_RECORDS_MAX: usize = 50_000;
/// The most records that one audit record lists.
const AUDITED_MAX: usize = 200;
/// How far the time of a revocation may be from cluster time. A wall clock that has jumped ahead would otherwise revoke
/// certificates that are yet to be issued.
const CLOCK_DIFFERENCE_MAX_US: i64 = 1_000_000;

/// This node's credentials, and the records that their revocation list enforces.
#[derive(Default)]
pub(crate) struct Certificates {
    credentials: OnceLock<watch::Receiver<Credentials>>,
    enforced: Mutex<Vec<RevokedCertificates>>,
}

impl Certificates {
    /// Call it under the lock of the node's metadata, before requests can see the new version.
    pub(super) fn enforce(&self, catalog: &Catalog) {
        let mut enforced = lock(&self.enforced);
        if enforced.iter().eq(catalog.revoked_certificates()) {
            return;
        }
        let Some(list) = self.credentials.get().and_then(|of| of.borrow().revocation_list().cloned()) else { return };
        *enforced = catalog.revoked_certificates().cloned().collect();
        let sorted = enforced.clone();
        list.replace(move |certificate| {
            let holder = holder_of(certificate);
            let from = sorted.partition_point(|record| record.holder < holder);
            sorted[from..].iter().take_while(|record| record.holder == holder).any(|of| covers(of, certificate))
        });
    }

    /// The certificate that this node presents in new connections.
    pub(crate) fn own(&self) -> Option<CertificateId> {
        self.credentials.get()?.borrow().certificate().as_ref().map(id_of)
    }

    fn authorities(&self) -> BTreeSet<u128> {
        let own = self.credentials.get().and_then(|of| of.borrow().certificate());
        own.iter().flat_map(|own| own.authorities.iter().copied()).collect()
    }

    /// The certificates of a holder that are connected to this node.
    fn in_use(&self, holder: &Holder) -> Vec<PeerCertificate> {
        let list = self.credentials.get().and_then(|of| of.borrow().revocation_list().cloned());
        list.iter().flat_map(|list| list.in_use()).filter(|certificate| holder_of(certificate) == *holder).collect()
    }
}

impl Metadata {
    pub(crate) fn set_credentials(&self, credentials: watch::Receiver<Credentials>) {
        self.certificates.credentials.get_or_init(|| credentials);
        self.certificates.enforce(&self.ctx.state.borrow().catalog);
    }

    /// The certificates from this cluster's CAs that a holder is known to use: those that are connected to this node,
    /// and the one that a member reports.
    pub(crate) async fn known_certificates(&self, holder: &Holder) -> Vec<CertificateId> {
        let authorities = self.certificates.authorities();
        let mut known = Vec::new();
        for certificate in self.certificates.in_use(holder) {
            if certificate.authorities.iter().any(|authority| authorities.contains(authority)) {
                known.push(id_of(&certificate));
            }
        }
        if let Holder::Node(node) = holder
            && !authorities.is_empty()
        {
            known.extend(self.certificates_of_members(&[*node]).await.into_values());
        }
        known
    }

    /// The records that revoke a holder's certificates, for each of this cluster's CAs. The first is for `target`.
    pub(crate) fn revocation_of(&self, holder: &Holder, target: Target, known: &[CertificateId]) -> RevokedList {
        let issued_until_now = |kept| {
            let cluster_us = self.clock.cluster_time_us();
            let (earliest, latest) = (cluster_us - CLOCK_DIFFERENCE_MAX_US, cluster_us + CLOCK_DIFFERENCE_MAX_US);
            Selection::IssuedBefore((self.ctx.wall_us().clamp(earliest, latest), kept))
        };
        let selection = match target {
            Target::Key(key) => Selection::Key(key),
            Target::AllExcept(kept) => issued_until_now(kept),
            _ => issued_until_now(None),
        };
        let authorities = self.certificates.authorities();
        let records = |selection| {
            authorities.iter().map(move |authority| RevokedCertificates::new(holder.clone(), selection, *authority))
        };
        std::iter::once(selection).chain(missed_keys(selection, known)).flat_map(records).collect()
    }

    pub(crate) async fn revoke_certificates(
        &self,
        (who, request): (Principal, RevokeRequest),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.require_revocations(attempt.timeout).await?;
        check_holder(&request.holder)?;
        let known = self.known_certificates(&request.holder).await;
        let list = self.revocation_of(&request.holder, request.target, &known);
        if list.records.is_empty() {
            return Err(ErrorBody::new(ErrorCode::BadRequest, "this cluster does not use certificates"));
        }
        if !request.force {
            self.check_lockout(&request.holder, &list).await?;
        }
        let first = &list.records[0];
        let also =
            Vec::from_iter(missed_keys(first.selection, &known).iter().take(AUDITED_MAX).map(ToString::to_string));
        let details = json!({"certificates": first.to_string(), "also": also, "force": request.force});
        let command = MetadataCommand::RevokeCertificates(list);
        self.change_audited(&who, "revoke certificates", details, command, attempt).await
    }

    /// Adds the records of a backup or of another cluster, and returns those that it skips. A member cluster can only
    /// revoke what its own CAs have issued.
    pub(crate) async fn merge_revoked_certificates(
        &self,
        (who, mut list): (Principal, RevokedList),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let catalog = &self.ctx.state().catalog;
        let member = match (&who, catalog.federation().filter(|federation| federation.is_home())) {
            (Principal::Cluster(name), Some(federation)) => federation.cluster(name),
            _ => None,
        };
        if member.is_none() {
            catalog.may_operate(&who)?;
        }
        if list.records.len() > PAGE_RECORDS_MAX {
            let message = format!("a request can have at most {PAGE_RECORDS_MAX} records");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        list.records.iter().try_for_each(|record| check_holder(&record.holder))?;
        self.require_revocations(attempt.timeout).await?;
        let catalog = &self.ctx.state().catalog;
        list.records.retain(|record| !catalog.has_revoked(record));
        let skipped = match member {
            Some(member) => {
                let theirs = Vec::from_iter(member.contact.authorities.iter().filter_map(|der| authority_id(der)));
                let skipped = list.records.extract_if(.., |of| !theirs.contains(&of.authority)).collect();
                let stored = catalog.revoked_certificates().map(|record| record.authority);
                check_member_limits(&who, stored, &theirs, &listed_authorities(catalog), list.records.len())?;
                skipped
            }
            // A member's agent copies the records of its home cluster, which has checked them.
            None if who == Principal::Node => RevokedList::default(),
            None => self.extract_lockouts(&mut list).await,
        };
        if !list.records.is_empty() {
            let first = Vec::from_iter(list.records.iter().take(AUDITED_MAX).map(ToString::to_string));
            let details = json!({"count": list.records.len(), "first": first});
            // Without the request ID, because a retry would get the command's response instead of this one.
            let (command, attempt) = (MetadataCommand::RevokeCertificates(list), Attempt { id: None, ..attempt });
            self.change_audited(&who, "merge revoked certificates", details, command, attempt).await?;
        }
        Ok(skipped.to_bytes())
    }

    pub(crate) async fn list_revoked_certificates(
        &self,
        after: Option<RevokedCertificates>,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let catalog = self.read_metadata(timeout, |machine| machine.state().catalog.clone()).await?;
        let records = catalog.revoked_certificates().skip_while(|record| Some(*record) <= after.as_ref());
        Ok(RevokedList::from_iter(records.take(PAGE_RECORDS_MAX).cloned()).to_bytes())
    }

    /// Fails unless this node is the metadata leader, and the cluster version allows revoking certificates.
    async fn require_revocations(&self, timeout: Duration) -> Result<(), ErrorBody> {
        let command = MetadataCommand::RevokeCertificates(RevokedList::default());
        self.catch_up_as_leader().await?;
        self.wait_for_upgrade(&command, timeout / 2).await;
        self.ctx.state().check_version(&command)
    }

    /// Refuses to revoke the certificate of a running member, or those of the administrator unless one remains.
    async fn check_lockout(&self, holder: &Holder, list: &RevokedList) -> Result<(), ErrorBody> {
        let message = match holder {
            Holder::Node(node) => {
                let current = self.certificates_of_members(&[*node]).await;
                if !current.values().any(|id| list.records.iter().any(|of| of.selection.includes(*id))) {
                    return Ok(());
                }
                format!(
                    "node {node} is a running member and uses one of these certificates. Remove the node, or renew its \
                     certificate and pass the new one to --except; --force cuts it off now"
                )
            }
            Holder::Client(name) if is_administrator(name) && !self.keeps_administrator(holder, &list.records) => {
                format!(
                    "this could lock out {name}. Issue a new certificate, run the command with it, and pass it to --except; \
                     --force skips this check"
                )
            }
            _ => return Ok(()),
        };
        Err(ErrorBody::new(ErrorCode::Conflict, format!("nothing was revoked: {message}")))
    }

    /// Takes out the records that would cut off a member or the connected administrator. A backup of another cluster
    /// with the same CA can have such records.
    async fn extract_lockouts(&self, list: &mut RevokedList) -> RevokedList {
        let all = list.records.clone();
        let mut extracted = self.extract_members(list).await;
        extracted.records.extend(list.records.extract_if(.., |record| {
            matches!(&record.holder, Holder::Client(name) if is_administrator(name))
                && self.certificates.in_use(&record.holder).iter().any(|certificate| covers(record, certificate))
                && !self.keeps_administrator(&record.holder, &all)
        }));
        extracted
    }

    /// Takes out the records that would cut off a member. A member that does not respond may have any certificate.
    pub(super) async fn extract_members(&self, list: &mut RevokedList) -> RevokedList {
        let authorities = Vec::from_iter(self.certificates.authorities());
        let nodes = list.records.iter().filter(|of| authorities.contains(&of.authority));
        let nodes = nodes.filter_map(|of| match of.holder {
            Holder::Node(node) => Some(node),
            _ => None,
        });
        let current = self.certificates_of_members(&Vec::from_iter(BTreeSet::from_iter(nodes))).await;
        let state = self.ctx.state();
        let locks_out = |record: &mut RevokedCertificates| match &record.holder {
            Holder::Node(node) => match current.get(node) {
                Some(id) => record.covers(&record.holder, *id, &authorities),
                None => state.map.node(*node).is_some() && authorities.contains(&record.authority),
            },
            _ => false,
        };
        list.records.extract_if(.., locks_out).collect()
    }

    /// Whether the administrator is connected with a certificate that stays valid, which proves that someone has one.
    fn keeps_administrator(&self, holder: &Holder, records: &[RevokedCertificates]) -> bool {
        self.certificates.in_use(holder).iter().any(|certificate| !records.iter().any(|of| covers(of, certificate)))
    }

    /// The current certificates of those nodes that are members and respond.
    async fn certificates_of_members(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, CertificateId> {
        let (state, me) = (self.ctx.state(), self.ctx.info.id);
        let members = Vec::from_iter(nodes.iter().copied().filter(|node| state.map.node(*node).is_some()));
        let responses = self
            .ctx
            .broadcast::<Option<CertificateId>>(
                &members,
                AnyKind::Added(AddedKind::GetCertificate),
                &Empty,
                PEER_TIMEOUT,
            )
            .await;
        let own = self.certificates.own().filter(|_| members.contains(&me)).map(|id| (me, id));
        responses.into_iter().filter_map(|(node, response)| Some((node, response.ok()??))).chain(own).collect()
    }
}

/// The keys of the known certificates that a revocation by time misses, because their issuer's clock was ahead of the
/// cluster's. Other keys stay usable for new certificates, and so does that of the kept certificate.
fn missed_keys(selection: Selection, known: &[CertificateId]) -> BTreeSet<Selection> {
    let Selection::IssuedBefore((_, kept)) = selection else { return BTreeSet::new() };
    let missed = known.iter().filter(|id| !selection.includes(**id) && kept.is_none_or(|kept| kept.key != id.key));
    missed.map(|id| Selection::Key(id.key)).collect()
}

/// The current CAs of all clusters in the federation.
fn listed_authorities(catalog: &Catalog) -> BTreeSet<u128> {
    let clusters = catalog.federation().into_iter().flat_map(|federation| &federation.clusters);
    clusters.flat_map(|cluster| &cluster.contact.authorities).filter_map(|der| authority_id(der)).collect()
}

/// Fails if a member with the CAs `theirs` may not add this many records. `stored` has the CA of each existing record.
fn check_member_limits(
    who: &Principal,
    stored: impl Iterator<Item = u128>,
    theirs: &[u128],
    listed: &BTreeSet<u128>,
    added: usize,
) -> Result<(), ErrorBody> {
    if added == 0 {
        return Ok(());
    }
    let (mut own, mut retired) = (added, 0);
    for authority in stored {
        own += usize::from(theirs.contains(&authority));
        retired += usize::from(!listed.contains(&authority));
    }
    let message = if retired > RETIRED_RECORDS_MAX {
        format!(
            "the federation has over {RETIRED_RECORDS_MAX} revocations for CAs that are no longer in use, so members \
             cannot add any; to withdraw a certificate of {who}, rotate its CA"
        )
    } else if own > MEMBER_RECORDS_MAX {
        format!("{who} has over {MEMBER_RECORDS_MAX} revocations of certificates; rotate its CA")
    } else {
        return Ok(());
    };
    Err(ErrorBody::new(ErrorCode::TooLarge, message))
}

fn check_holder(holder: &Holder) -> Result<(), ErrorBody> {
    match holder {
        Holder::Client(name)
            if name.is_empty() || name.len() > PRINCIPAL_BYTES_MAX || name.contains(char::is_control) =>
        {
            let message = format!("a principal has 1 to {PRINCIPAL_BYTES_MAX} bytes and no control characters");
            Err(ErrorBody::new(ErrorCode::BadRequest, message))
        }
        _ => Ok(()),
    }
}

fn is_administrator(name: &str) -> bool {
    Principal::Certificate(name.to_owned()).is_administrator()
}

fn covers(record: &RevokedCertificates, certificate: &PeerCertificate) -> bool {
    record.covers(&holder_of(certificate), id_of(certificate), &certificate.authorities)
}

fn holder_of(certificate: &PeerCertificate) -> Holder {
    match &certificate.identity {
        PeerIdentity::Node(node) => Holder::Node(NodeId(*node)),
        PeerIdentity::Client(principal) => Holder::Client(principal.clone()),
    }
}

fn id_of(certificate: &PeerCertificate) -> CertificateId {
    CertificateId::new(certificate.key, certificate.issued.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_the_time_misses_and_that_are_not_kept_are_revoked() {
        let known = [(1, 99), (2, 100), (3, 150), (3, 160), (4, 170)].map(|(key, at)| CertificateId::new(key, at));
        let missed = missed_keys(Selection::IssuedBefore((100, Some(known[2]))), &known);
        assert_eq!(missed, BTreeSet::from([Selection::Key(2), Selection::Key(4)]));
        assert_eq!(missed_keys(Selection::Key(1), &known), BTreeSet::new());
    }

    #[test]
    fn a_member_that_keeps_changing_its_ca_reaches_a_limit() {
        let (who, mut stored) = (Principal::Cluster("ranking".into()), Vec::new());
        for authority in 1..20 {
            let check = |stored: &[u128], added| {
                check_member_limits(&who, stored.iter().copied(), &[authority], &BTreeSet::from([authority]), added)
            };
            if check(&stored, MEMBER_RECORDS_MAX).is_ok() {
                stored.extend(std::iter::repeat_n(authority, MEMBER_RECORDS_MAX));
            }
            assert_eq!(check(&stored, 1).unwrap_err().code, ErrorCode::TooLarge);
            check(&stored, 0).unwrap();
        }
        assert_eq!(stored.len(), RETIRED_RECORDS_MAX + MEMBER_RECORDS_MAX);
    }
}
