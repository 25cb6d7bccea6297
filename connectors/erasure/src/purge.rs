//! Makes pending erasures urgent, and waits for them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use stoa_client::{AdminError, Client};
use stoa_env::{BootTime, Clock, RealClock, Transport};
use stoa_protocol::ErrorClass;
use stoa_protocol::erasure_status::{ErasureId, ErasureQuery, ErasureStatus, ErasureUpdate, Part, STATUS_PAGE_MAX};
use stoa_protocol::erasure_work::Decision;

use crate::status::MEMBER_LIMIT;
use crate::{ErasureError, Status, by_ids};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// Erasures that the caller waits for.
pub struct Purge<T: Transport> {
    client: Client<T>,
    deadline: BootTime,
    pages: VecDeque<Vec<ErasureId>>,
    statuses: Vec<Status>,
    /// The history that the caller has been asked to erase: the cluster, the location, and whether rows were still
    /// being deleted there, in which case the list may have lacked keys.
    attempted: BTreeSet<(Option<String>, String, bool)>,
}

/// Says which entities the keys of pending erasures without a request belong to, in this cluster and in the members
/// that respond. With `id`, it covers only the list of that erasure.
pub async fn decide<T: Transport>(
    client: &Client<T>,
    id: Option<ErasureId>,
    included: &[String],
    excluded: &[String],
) -> Result<(), AdminError> {
    if included.is_empty() && excluded.is_empty() {
        return Ok(());
    }
    let decide = |client: Client<T>| async move {
        let unrequested = pending(&client, id).await?.into_iter().flatten().filter(|of| of.request.entity.is_empty());
        for salt in BTreeSet::from_iter(unrequested.map(|of| of.salt)) {
            let mut decision = Decision::new(salt);
            (decision.included, decision.excluded) = (included.to_vec(), excluded.to_vec());
            client.decide_erasures(decision).await?;
        }
        Ok(())
    };
    decide(client.clone()).await?;
    let federation = client.federation().await?;
    // The state of a member that fails keeps asking for the decision.
    client
        .ask_clusters(&federation, |name| federation.is_home() && name != federation.name, MEMBER_LIMIT, decide)
        .await;
    Ok(())
}

/// One erasure, or all pending ones that the caller may see, in pages.
async fn pending<T: Transport>(
    client: &Client<T>,
    id: Option<ErasureId>,
) -> Result<Vec<Vec<ErasureStatus>>, AdminError> {
    let (mut query, mut pages) = (ErasureQuery::default(), Vec::new());
    (query.ids, query.pending_only) = (Vec::from_iter(id), id.is_none());
    loop {
        let page = client.erasure_statuses(&query).await?;
        query.before = page.last().map(|of| of.request.id);
        let is_last = page.len() < STATUS_PAGE_MAX;
        pages.extend((!page.is_empty()).then_some(page));
        if is_last {
            return Ok(pages);
        }
    }
}

impl<T: Transport> Purge<T> {
    /// Starts to purge one erasure, or all pending ones that the caller may see.
    pub async fn start(client: Client<T>, id: Option<ErasureId>, timeout: Duration) -> Result<Self, ErasureError> {
        let found = pending(&client, id).await?;
        let salts = BTreeSet::from_iter(found.iter().flatten().filter(|of| of.finished_us.is_none()).map(|of| of.salt));
        let pages = VecDeque::from_iter(found.iter().map(|page| Vec::from_iter(page.iter().map(|of| of.request.id))));
        if let Some(id) = id.filter(|_| pages.is_empty()) {
            return Err(ErasureError::Unknown(id));
        }
        for salt in salts {
            client.update_erasures(ErasureUpdate::Expedite(salt)).await?;
        }
        let deadline = RealClock.boot().plus(timeout);
        Ok(Self { client, deadline, pages, statuses: Vec::new(), attempted: BTreeSet::new() })
    }

    /// How long a sweep may take. Interrupting one is safe, and leaves its tables pending.
    pub fn time_left(&self) -> Duration {
        self.deadline.since(RealClock.boot())
    }

    /// The erasures, once they have finished or the time is up. After `None`, run a [sweep](crate::Sweep) of the history
    /// tables if possible, and call this again.
    pub async fn wait(&mut self) -> Result<Option<Vec<Status>>, ErasureError> {
        while let Some(ids) = self.pages.front().cloned() {
            let is_late = RealClock.boot() >= self.deadline;
            match Status::list(&self.client, &by_ids(ids.clone())).await {
                Ok(page) => {
                    // A recovery or a volume rollback can lose records.
                    if let Some(id) = ids.iter().find(|id| page.iter().all(|of| of.id != id.to_string())) {
                        return Err(ErasureError::Unknown(*id));
                    }
                    if !is_late && self.has_new_history(&page) {
                        return Ok(None);
                    }
                    if is_late || page.iter().all(|status| status.finished_at.is_some()) {
                        self.statuses.extend(page);
                        self.pages.pop_front();
                        continue;
                    }
                }
                Err(error) if is_late || error.class() == ErrorClass::Reject => return Err(error.into()),
                Err(_) => {}
            }
            stoa_env::sleep(POLL_EVERY).await;
        }
        Ok(Some(std::mem::take(&mut self.statuses)))
    }

    fn has_new_history(&mut self, page: &[Status]) -> bool {
        let before = self.attempted.len();
        let waits = |part: Part| page.iter().flat_map(|of| &of.waiting_for).filter(move |of| of.part == part.name());
        let deleting = BTreeSet::from_iter(waits(Part::Online).map(|wait| &wait.cluster));
        let tables =
            waits(Part::History).map(|of| (of.cluster.clone(), of.name.clone(), deleting.contains(&of.cluster)));
        self.attempted.extend(tables);
        self.attempted.len() > before
    }
}
