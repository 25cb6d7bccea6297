//! The authorization cache. A service sends the same caller and projections with every read, so the decision is cached.
//! An entry is valid only for exactly those bytes from the same certificate, until the catalog or the issuer's keys
//! change or the credential expires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use serde_json::{Value, json};
use stoa_catalog::{Catalog, Principal};
use stoa_env::{BootTime, PeerIdentity, Sharded, planted};
use stoa_protocol::read::{ReadBody, ReadRequest};
use stoa_protocol::read_hints::ReadHints;
use stoa_protocol::{ErrorBody, FeatureGroup, FeatureGroupId, FeatureView, MapVersion};
use stoa_raft::metadata::ClusterMetadata;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::quotas::{Account, Charged};
use super::read_size::RowSizes;
use super::readers::{Meter, Reader};
use super::{Authenticated, Gate};
use crate::access::admission::Tenant;
use crate::access::generations::check_read;
use crate::access::visibility::{check_not_dropped, check_view_not_dropped};
use crate::context::coverage::{CoverageTable, RowCounters};
use crate::context::metrics::{Answered, Metrics, ViewMetrics};

/// The size of the shared cache: over 10,000 callers, each with a token and a view. A full cache is cleared.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The size of the entries in one thread's cache.
const LOCAL_BYTES_MAX: usize = 2 << 20;
/// Fits the longest token with the widest view. Larger entries are not cached, because a few would displace all others.
const ENTRY_BYTES_MAX: usize = 128 << 10;

/// Cached authorizations. An entry is validated on every use, whichever cache it comes from.
#[derive(Default)]
pub(crate) struct AuthorizationCache {
    shared: Cache<Arc<Authorization>, CACHE_BYTES_MAX>,
    local: Sharded<Cache<Arc<LocalAuthorization>, LOCAL_BYTES_MAX>>,
}

/// One thread's handle to a shared entry, so that threads do not contend on its reference count.
#[derive(Debug)]
struct LocalAuthorization(Arc<Authorization>);

impl std::ops::Deref for LocalAuthorization {
    type Target = Authorization;

    fn deref(&self) -> &Authorization {
        &self.0
    }
}

/// Entries by the hash of their caller and projections, and their total size.
struct Cache<P, const BYTES_MAX: usize>(RwLock<(Entries<P>, usize)>);

type Entries<P> = BTreeMap<u64, (P, usize)>;

impl<P, const BYTES_MAX: usize> Default for Cache<P, BYTES_MAX> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<P: Clone, const BYTES_MAX: usize> Cache<P, BYTES_MAX> {
    fn get(&self, hash: u64) -> Option<P> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .get(&hash)
            .map(|(authorization, _)| authorization.clone())
    }

    fn insert(&self, hash: u64, authorization: P, bytes: usize) {
        if bytes > ENTRY_BYTES_MAX {
            return;
        }
        let mut entries = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if entries.1 + bytes > BYTES_MAX {
            *entries = Default::default();
        }
        entries.1 += bytes;
        entries.1 -= entries.0.insert(hash, (authorization, bytes)).map_or(0, |(_, replaced)| replaced);
    }
}

#[derive(Debug)]
struct Authorization {
    from: PeerIdentity,
    claim: [Vec<u8>; 2],
    version: MapVersion,
    issuer_version: u64,
    caller_identity: Authenticated,
    account: Option<Account>,
    tenant: Tenant,
    row_sizes: RowSizes,
    audited: Option<AuditSampling>,
    /// Set if a feature group serves no reads. Scans and change streams stay allowed, for archivers and refills.
    unserved: Option<ErrorBody>,
    meter: Arc<Meter>,
    /// Whether the caller has asked not to be listed as a reader.
    is_preview: bool,
    view: String,
    metrics: OnceLock<Arc<ViewMetrics>>,
    rows: OnceLock<Vec<Arc<RowCounters>>>,
    /// The approximate size of this entry.
    bytes: usize,
}

/// Selects the reads of one reader that are audited: the first, and then one in `every`.
#[derive(Debug)]
struct AuditSampling {
    every: u64,
    record: Value,
}

impl AuditSampling {
    fn of(catalog: &Catalog, view: Option<&FeatureView>, groups: &BTreeSet<FeatureGroupId>) -> Option<Self> {
        let share = |group: &FeatureGroup| catalog.access(&group.project).map_or(0, |access| access.audit_reads);
        let groups = groups.iter().filter_map(|id| catalog.stored_group(*id)).map(|known| &known.group);
        let wanted = groups.filter(|group| share(group) > 0);
        let every = u64::from(1_000_000 / wanted.clone().map(share).max()?).max(1);
        let names: Vec<String> = wanted.map(FeatureGroup::full_name).collect();
        let record = json!({"groups": names, "view": view.map(FeatureView::full_name)});
        Some(Self { every, record })
    }
}

/// A read that was admitted. It counts toward its project's concurrency limit until it is dropped.
#[derive(Debug)]
pub struct Admitted {
    authorization: Arc<LocalAuthorization>,
    charged: Option<Charged>,
    at: BootTime,
    /// The number of earlier reads of the same reader that were subject to auditing.
    number: u64,
}

// Released versions have these traits. A panic can at most leave a read uncounted.
impl std::panic::UnwindSafe for Admitted {}
impl std::panic::RefUnwindSafe for Admitted {}

impl Admitted {
    #[inline]
    fn count_reader(&self) {
        if !self.authorization.is_preview {
            self.authorization.meter.count(self.at);
        }
    }

    /// Returns the caller and the audit details, if this read is selected for the audit log.
    pub fn record(&self) -> Option<(&Principal, Value)> {
        let AuditSampling { every, record } = self.authorization.audited.as_ref()?;
        self.number.is_multiple_of(*every).then(|| (&self.authorization.caller_identity.who, record.clone()))
    }

    /// Records the read in the metrics of its view. Its latency is the time from its admission to `until`.
    pub fn count(&self, metrics: &Metrics, request: &ReadRequest, answered: Answered, until: BootTime) {
        let view = self.authorization.metrics.get_or_init(|| metrics.of_view(&self.authorization.view));
        metrics.read(view, request, answered, until.since(self.at));
    }

    /// Where to count the rows of each projection.
    #[inline]
    pub(crate) fn row_counters(
        &self,
        table: &CoverageTable,
        request: &ReadRequest,
        catalog: &Catalog,
    ) -> &[Arc<RowCounters>] {
        self.authorization.rows.get_or_init(|| {
            let groups = request.projections.iter().map(|projection| catalog.stored_group(projection.group));
            groups
                .map(|known| table.counters(&self.authorization.view, known.map(|known| known.group.full_name())))
                .collect()
        })
    }

    /// Refunds the quota for a read that was declined, because the client will repeat it in another form.
    pub fn refund(self, read: &ReadBody<'_>) {
        self.charged.into_iter().for_each(|charged| charged.refund(read.request.keys.len(), read.bytes));
    }

    /// Refunds the rows of the sub-requests with these ascending indexes, and the request itself if it has no others.
    pub(crate) fn refund_sub_requests(&self, read: &ReadBody<'_>, declined: &[usize]) {
        let sub_requests = &read.request.sections;
        // Sub-requests can share keys, which are charged once.
        let kept = sub_requests.iter().enumerate().filter(|(at, _)| declined.binary_search(at).is_err());
        let rows = (read.request.keys.len() as u64).saturating_sub(kept.map(|(_, of)| u64::from(of.keys)).sum());
        let requests = u64::from(declined.len() == sub_requests.len());
        self.charged.iter().for_each(|charged| charged.refund_amounts([requests, rows, requests * read.bytes as u64]));
    }

    /// Records the size of the response, for the estimate of the caller's next read.
    #[inline]
    pub(crate) fn observe(&self, read: &ReadBody<'_>, bytes: usize) {
        self.authorization.row_sizes.observe(read, bytes);
    }

    /// Charges the size of the response to the quota.
    pub fn answered(self, bytes: usize) {
        if let Some(charged) = self.charged {
            charged.answered(bytes, self.at);
        }
    }
}

impl Gate {
    /// Authorizes a read, and charges it to its project's quota.
    ///
    /// # Errors
    /// If the caller may not read these features, or the quota is used up.
    pub fn admit(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
    ) -> Result<Admitted, ErrorBody> {
        self.admit_read(self.authorize(from, read, state)?, read)
    }

    /// Like [`Self::admit`], but charges and counts nothing if the read is estimated to gather more than `bytes_max`.
    #[inline]
    pub(crate) fn admit_up_to(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
        bytes_max: usize,
    ) -> Result<Option<Admitted>, ErrorBody> {
        let authorization = self.authorize(from, read, state)?;
        (authorization.row_sizes.estimate(read) <= bytes_max).then(|| self.admit_read(authorization, read)).transpose()
    }

    /// Authorizes a read, and returns its tenant and the bytes that it is estimated to gather.
    pub(crate) fn estimate_read(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
    ) -> Result<(Tenant, usize), ErrorBody> {
        self.authorize(from, read, state).map(|of| (of.tenant.clone(), of.row_sizes.estimate(read)))
    }

    #[inline]
    fn admit_read(&self, authorization: Arc<LocalAuthorization>, read: &ReadBody<'_>) -> Result<Admitted, ErrorBody> {
        if let Some(error) = &authorization.unserved {
            return Err(error.clone());
        }
        self.admit_by(authorization, |account, at| account.charge(read.request.keys.len(), read.bytes, self.node, at))
            .inspect(Admitted::count_reader)
    }

    /// Like [`Self::admit`], for a change stream or scan that returns `rows` rows.
    pub(crate) fn admit_rows(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
        rows: usize,
    ) -> Result<Admitted, ErrorBody> {
        self.admit_sample(from, read, state, rows).inspect(Admitted::count_reader)
    }

    /// Like [`Self::admit_rows`], for statistics. Whoever asks for those does not depend on the rows, and is not listed
    /// as a reader.
    pub(crate) fn admit_sample(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
        rows: usize,
    ) -> Result<Admitted, ErrorBody> {
        self.admit_by(self.authorize(from, read, state)?, |account, at| {
            self.quotas.of_streams(account).charge(rows, read.bytes, self.node, at)
        })
    }

    #[inline]
    fn admit_by(
        &self,
        authorization: Arc<LocalAuthorization>,
        charge: impl FnOnce(&Account, BootTime) -> Result<Charged, ErrorBody>,
    ) -> Result<Admitted, ErrorBody> {
        let at = self.clock.boot();
        let charged = authorization.account.as_ref().map(|account| charge(account, at)).transpose()?;
        let number = authorization.audited.as_ref().map_or(0, |_| authorization.meter.count_audited());
        Ok(Admitted { authorization, charged, at, number })
    }

    /// Authorizes a read without charging or counting it.
    pub(crate) fn may_read(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
    ) -> Result<(), ErrorBody> {
        self.authorize(from, read, state).map(drop)
    }

    fn authorize(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
    ) -> Result<Arc<LocalAuthorization>, ErrorBody> {
        let of_peer = match from {
            PeerIdentity::Node(id) => *id,
            PeerIdentity::Client(principal) => xxh3_64(principal.as_bytes()),
        };
        let hash = read.claim.iter().fold(of_peer, |seed, bytes| xxh3_64_with_seed(bytes, seed));
        // The caller chooses the bytes and could cause a hash collision, so an entry is compared in full.
        let is_valid = |authorization: &Authorization| {
            (authorization.version == state.map.version || planted!(KeepAllowed))
                && authorization.issuer_version == self.issuer_version.load(Ordering::Acquire)
                && authorization.from == *from
                && authorization.claim == read.claim
                && !self.is_expired(authorization.caller_identity.until_us)
        };
        let local = self.cache.local.local();
        if let Some(authorization) = local.get(hash).filter(|authorization| is_valid(authorization)) {
            return Ok(authorization);
        }
        let shared = match self.cache.shared.get(hash).filter(|authorization| is_valid(authorization)) {
            Some(authorization) => authorization,
            None => {
                let authorization = Arc::new(self.evaluate(from, read, state)?);
                self.cache.shared.insert(hash, authorization.clone(), authorization.bytes);
                authorization
            }
        };
        let authorization = Arc::new(LocalAuthorization(shared));
        local.insert(hash, authorization.clone(), authorization.bytes);
        Ok(authorization)
    }

    fn evaluate(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &ClusterMetadata,
    ) -> Result<Authorization, ErrorBody> {
        let (catalog, projections) = (&state.catalog, &read.request.projections);
        let issuer_version = self.issuer_version.load(Ordering::Acquire);
        self.check_member(from, state)?;
        let member_until_us = self.check_remote_node(from, catalog)?;
        let mut caller_identity = self.authenticate(from, &read.caller, catalog)?;
        caller_identity.until_us = caller_identity.until_us.into_iter().chain(member_until_us).min();
        let who = &caller_identity.who;
        let (named, view) = read.caller.behalf();
        projections.iter().try_for_each(|projection| check_not_dropped(state, projection.group))?;
        projections.iter().try_for_each(|projection| check_read(state, projection))?;
        check_view_not_dropped(state, &read.caller)?;
        // A view that is dropped but passed that check, or is newer than this catalog, is ignored. The caller's
        // permissions on the features then decide.
        let view = view.and_then(|id| catalog.view(id)).map(|known| &known.view);
        view.map_or(Ok(()), |view| catalog.may_read_by(who, view, projections))?;
        // A check can cost as much as the feature group is wide, and a request can repeat it thousands of times.
        let mut features = BTreeMap::<FeatureGroupId, Vec<u16>>::new();
        projections.iter().for_each(|of| features.entry(of.group).or_default().extend(&of.features));
        features.iter().try_for_each(|(group, features)| catalog.may_read(who, *group, features))?;
        features.iter().try_for_each(|(group, features)| catalog.check_readable(*group, features))?;
        let owners = features.keys().filter_map(|group| catalog.stored_group(*group));
        let owners = owners.filter(|_| view.is_none()).map(|known| known.group.project.as_str());
        let named = owners.fold(named, |named, owner| catalog.project_to_charge(who, named, owner));
        let quota = view.map_or_else(|| catalog.quota_of(who, named), |view| catalog.quota_by_view(who, named, view));
        let project = quota.map(|(project, _)| project).or(view.map(|view| view.project.as_str())).unwrap_or(named);
        let groups: BTreeSet<_> = features.into_keys().filter(|id| catalog.stored_group(*id).is_some()).collect();
        let audited = AuditSampling::of(catalog, view, &groups);
        let of_record = audited.as_ref().map_or(0, |audited| audited.record.to_string().len());
        let stored = groups.iter().filter_map(|id| catalog.stored_group(*id));
        let groups = stored.map(|known| known.group.full_name()).collect();
        let reader =
            Reader { who: who.to_string(), view: view.map(FeatureView::full_name).unwrap_or_default(), groups };
        let hints = ReadHints::of(&read.caller);
        Ok(Authorization {
            bytes: reader.bytes() + read.claim[0].len() + read.claim[1].len() + of_record,
            from: from.clone(),
            claim: read.claim.map(<[u8]>::to_vec),
            version: state.map.version,
            issuer_version,
            account: quota.map(|quota| match hints.is_later_round {
                true => self.quotas.account(quota).for_later_rounds(),
                false => self.quotas.account(quota),
            }),
            tenant: self.tenant(catalog, who, project),
            row_sizes: RowSizes::new(catalog, projections),
            audited,
            unserved: projections.iter().find_map(|projection| state.check_served(projection.group).err()),
            view: reader.view.clone(),
            metrics: OnceLock::new(),
            rows: OnceLock::new(),
            meter: self.readers.meter(reader),
            is_preview: hints.is_preview,
            caller_identity,
        })
    }
}
