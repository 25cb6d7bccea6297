//! A service asks for the same features in the same name, read after read. What was found out about that is kept as a pass, which is
//! good for those very bytes from that very certificate, until the catalog or the issuer's keys change, or the proof ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use serde_json::{Value, json};
use stoa_catalog::{Catalog, Who};
use stoa_env::{BootTime, PeerIdentity, Sharded, planted};
use stoa_protocol::read::{ReadBody, ReadRequest};
use stoa_protocol::{ErrorBody, FeatureGroup, FeatureGroupId, FeatureView, MapVersion};
use stoa_raft::root::RootState;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::quotas::{Account, Charged};
use super::readers::{Meter, Reader};
use super::{Gate, Proven};
use crate::access::dropped::{refuse_dropped, refuse_dropped_view};
use crate::access::generations::check_read;
use crate::context::coverage::{CoverageTable, RowCounters};
use crate::context::metrics::{Answered, Metrics, ViewMetrics};

/// Bytes of all passes: over ten thousand callers with a token and a view each. Beyond, all are judged anew.
const PASSES_BYTES_MAX: usize = 32 << 20;
/// Bytes of the passes that one thread refers to.
const LOCAL_BYTES_MAX: usize = 2 << 20;
/// Bytes of one that is kept: the longest token with the widest view. A few larger ones must not take the place of all.
const PASS_BYTES_MAX: usize = 128 << 10;

/// The passes that were given. A pass is validated on every use, whichever cache it comes from.
#[derive(Default)]
pub(crate) struct Passes {
    shared: Cache<Arc<Pass>, PASSES_BYTES_MAX>,
    local: Sharded<Cache<Arc<LocalPass>, LOCAL_BYTES_MAX>>,
}

/// One thread's handle, so that threads do not share a reference count.
#[derive(Debug)]
struct LocalPass(Arc<Pass>);

impl std::ops::Deref for LocalPass {
    type Target = Pass;

    fn deref(&self) -> &Pass {
        &self.0
    }
}

/// Passes by a hash of what they are for, and their total size.
struct Cache<P, const BYTES_MAX: usize>(RwLock<(Entries<P>, usize)>);

type Entries<P> = BTreeMap<u64, (P, usize)>;

impl<P, const BYTES_MAX: usize> Default for Cache<P, BYTES_MAX> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<P: Clone, const BYTES_MAX: usize> Cache<P, BYTES_MAX> {
    fn get(&self, hash: u64) -> Option<P> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).0.get(&hash).map(|(pass, _)| pass.clone())
    }

    fn keep(&self, hash: u64, pass: P, bytes: usize) {
        if bytes > PASS_BYTES_MAX {
            return;
        }
        let mut kept = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if kept.1 + bytes > BYTES_MAX {
            *kept = Default::default();
        }
        kept.1 += bytes;
        kept.1 -= kept.0.insert(hash, (pass, bytes)).map_or(0, |(_, replaced)| replaced);
    }
}

#[derive(Debug)]
struct Pass {
    from: PeerIdentity,
    claim: [Vec<u8>; 2],
    version: MapVersion,
    issuers: u64,
    proven: Proven,
    account: Option<Account>,
    audited: Option<Audited>,
    /// Why reads are refused. Scans and change streams go on, for archivers and refills.
    unserved: Option<ErrorBody>,
    meter: Arc<Meter>,
    view: String,
    metrics: OnceLock<Arc<ViewMetrics>>,
    rows: OnceLock<Vec<Arc<RowCounters>>>,
    /// About what it holds.
    bytes: usize,
}

/// Which reads of a reader are written down: the first, and then one of so many.
#[derive(Debug)]
struct Audited {
    every: u64,
    record: Value,
}

impl Audited {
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

/// A read that was let through, for as long as it is being answered.
#[derive(Debug)]
pub struct Admitted {
    pass: Arc<LocalPass>,
    charged: Option<Charged>,
    at: BootTime,
    /// How many reads under an audit its reader had before.
    number: u64,
}

impl Admitted {
    /// Who reads what, if this read is one that is written down.
    pub fn record(&self) -> Option<(&Who, Value)> {
        let Audited { every, record } = self.pass.audited.as_ref()?;
        self.number.is_multiple_of(*every).then(|| (&self.pass.proven.who, record.clone()))
    }

    /// Counts it under its view, with the time from when it was let through.
    pub fn count(&self, metrics: &Metrics, request: &ReadRequest, answered: Answered, until: BootTime) {
        let view = self.pass.metrics.get_or_init(|| metrics.of_view(&self.pass.view));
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
        self.pass.rows.get_or_init(|| {
            let groups = request.projections.iter().map(|projection| catalog.stored_group(projection.group));
            groups.map(|known| table.counters(&self.pass.view, known.map(|known| known.group.full_name()))).collect()
        })
    }

    /// The read was declined, and will come again in another form: this one counts for no quota.
    pub fn refund(self, read: &ReadBody<'_>) {
        self.charged.into_iter().for_each(|charged| charged.refund(read.request.keys.len(), read.bytes));
    }

    /// The answer has so many bytes.
    pub fn answered(self, bytes: usize) {
        if let Some(charged) = self.charged {
            charged.answered(bytes, self.at);
        }
    }
}

impl Gate {
    /// Lets a read through, and counts it.
    ///
    /// # Errors
    /// If its caller may not read that, or has no quota left.
    pub fn admit(&self, from: &PeerIdentity, read: &ReadBody<'_>, state: &RootState) -> Result<Admitted, ErrorBody> {
        let pass = self.pass(from, read, state)?;
        if let Some(error) = &pass.unserved {
            return Err(error.clone());
        }
        self.admit_by(pass, |account, at| account.charge(read.request.keys.len(), read.bytes, self.node, at))
    }

    /// The same for a change stream that gets so many rows.
    pub(crate) fn admit_rows(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &RootState,
        rows: usize,
    ) -> Result<Admitted, ErrorBody> {
        self.admit_by(self.pass(from, read, state)?, |account, at| {
            self.quotas.of_streams(account).charge(rows, read.bytes, self.node, at)
        })
    }

    #[inline]
    fn admit_by(
        &self,
        pass: Arc<LocalPass>,
        charge: impl FnOnce(&Account, BootTime) -> Result<Charged, ErrorBody>,
    ) -> Result<Admitted, ErrorBody> {
        let at = self.clock.boot();
        let charged = pass.account.as_ref().map(|account| charge(account, at)).transpose()?;
        pass.meter.count(at);
        let number = pass.audited.as_ref().map_or(0, |_| pass.meter.count_audited());
        Ok(Admitted { pass, charged, at, number })
    }

    /// Checks the rights to a read, and counts nothing.
    pub(crate) fn may_read(
        &self,
        from: &PeerIdentity,
        read: &ReadBody<'_>,
        state: &RootState,
    ) -> Result<(), ErrorBody> {
        self.pass(from, read, state).map(drop)
    }

    fn pass(&self, from: &PeerIdentity, read: &ReadBody<'_>, state: &RootState) -> Result<Arc<LocalPass>, ErrorBody> {
        let of_peer = match from {
            PeerIdentity::Node(id) => *id,
            PeerIdentity::Client(principal) => xxh3_64(principal.as_bytes()),
        };
        let hash = read.claim.iter().fold(of_peer, |seed, bytes| xxh3_64_with_seed(bytes, seed));
        // The hash finds a pass and proves nothing: whoever asks chooses the bytes.
        let is_good = |pass: &Pass| {
            (pass.version == state.map.version || planted!(KeepAllowed))
                && pass.issuers == self.issuers.load(Ordering::Acquire)
                && pass.from == *from
                && pass.claim == read.claim
                && !self.is_over(pass.proven.until_us)
        };
        let local = self.passes.local.local();
        if let Some(pass) = local.get(hash).filter(|pass| is_good(pass)) {
            return Ok(pass);
        }
        let shared = match self.passes.shared.get(hash).filter(|pass| is_good(pass)) {
            Some(pass) => pass,
            None => {
                let pass = Arc::new(self.judge(from, read, state)?);
                self.passes.shared.keep(hash, pass.clone(), pass.bytes);
                pass
            }
        };
        let pass = Arc::new(LocalPass(shared));
        local.keep(hash, pass.clone(), pass.bytes);
        Ok(pass)
    }

    fn judge(&self, from: &PeerIdentity, read: &ReadBody<'_>, state: &RootState) -> Result<Pass, ErrorBody> {
        let (catalog, asked) = (&state.catalog, &read.request.projections);
        let issuers = self.issuers.load(Ordering::Acquire);
        let proven = self.prove(from, &read.caller, catalog)?;
        let who = &proven.who;
        let (named, view) = read.caller.behalf();
        asked.iter().try_for_each(|asked| refuse_dropped(state, asked.group))?;
        asked.iter().try_for_each(|asked| check_read(state, asked))?;
        refuse_dropped_view(state, &read.caller)?;
        // Any other view that was dropped, or is newer than this catalog, is as none: the features decide.
        let view = view.and_then(|id| catalog.view(id)).map(|known| &known.view);
        view.map_or(Ok(()), |view| catalog.may_read_by(who, view, asked))?;
        asked.iter().try_for_each(|asked| catalog.may_read(who, asked.group, &asked.features))?;
        asked.iter().try_for_each(|asked| catalog.check_readable(asked.group, &asked.features))?;
        let quota = view.map_or_else(|| catalog.quota_of(who, named), |view| catalog.quota_by_view(who, named, view));
        let groups = asked.iter().map(|asked| asked.group).filter(|id| catalog.stored_group(*id).is_some()).collect();
        let audited = Audited::of(catalog, view, &groups);
        let of_record = audited.as_ref().map_or(0, |audited| audited.record.to_string().len());
        let reader =
            Reader { who: who.to_string(), view: view.map(FeatureView::full_name).unwrap_or_default(), groups };
        Ok(Pass {
            bytes: reader.bytes() + read.claim[0].len() + read.claim[1].len() + of_record,
            from: from.clone(),
            claim: read.claim.map(<[u8]>::to_vec),
            version: state.map.version,
            issuers,
            account: quota.map(|quota| self.quotas.account(quota)),
            audited,
            unserved: asked.iter().find_map(|asked| state.check_served(asked.group).err()),
            view: reader.view.clone(),
            metrics: OnceLock::new(),
            rows: OnceLock::new(),
            meter: self.readers.meter(reader),
            proven,
        })
    }
}
