//! Lets concurrent runs of a load agree on one writer session.
//!
//! A session's ID contains its start time, so two runs that both find no session would each start their own, and write
//! every row twice. They agree on one ID before either writes. Then both send all batches, and partitions apply each
//! once, so neither run depends on the other staying alive.
//!
//! The protocol is Disk Paxos on the load records: each run writes only its own record, and reads all of them.
//!
//! 1. The run publishes a ballot, and reads the claims of the others.
//! 2. It accepts the session that was accepted under the highest ballot, or else its own, and publishes that.
//! 3. It reads the claims again. The session is agreed unless this step or the first has shown a higher ballot, in which
//!    case the run starts over.
//!
//! A run that starts later sees the agreed session in step 1, because its claim stays in the record until the input has
//! been written. After that, the session is found in the partitions, so callers must search those again afterwards.

use std::time::Duration;

use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::ErrorCode;
use stoa_protocol::loads::{Load, LoadOutcome};

use super::details::{self, SESSION_CLAIM};
use super::identity::{prefix_of, start_us_of};
use super::job::{failed, refused};
use super::repeat::counts_repeats;
use super::{Job, LoadFailure};

/// With the pauses between them, these allow for dozens of runs and a slow metadata group.
const ATTEMPTS_MAX: u32 = 12;
/// The longest pause after the first attempt. It doubles with each further one.
const FIRST_PAUSE_MS_MAX: u64 = 16;

/// What a run would do if it were the only one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Proposal {
    /// [`super::LoadIdentity::input_hash`]. Runs with another one take no part.
    pub input: u64,
    /// The new session.
    pub session: u128,
    /// The session of an earlier run that it is not going to continue.
    pub previous: Option<u128>,
}

/// The state of a run in the protocol.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    input: u64,
    ballot: Ballot,
    accepted: Option<Accepted>,
}
stoa_protocol::wire_struct!(Claim { input, ballot, accepted });

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ballot {
    round: u64,
    /// The ID of the run's record, which makes ballots unique.
    run: u64,
}
stoa_protocol::wire_struct!(Ballot { round, run });

#[derive(Debug, Clone, Copy)]
struct Accepted {
    ballot: Ballot,
    session: u128,
}
stoa_protocol::wire_struct!(Accepted { ballot, session });

impl<T: Transport> Job<T> {
    /// The session that all concurrent runs use. It has the same upper half as the proposed one.
    ///
    /// Without an agreement, a load goes on in its own session unless that could count events twice.
    pub(super) async fn agree_on_session(&self, proposal: Proposal) -> Result<u128, LoadFailure> {
        let group = self.target().definition();
        let must_agree = counts_repeats(group);
        if !must_agree && !self.record.is_recorded() {
            return Ok(proposal.session);
        }
        match agree(self.record_id(), proposal, |claim| self.exchange(claim, proposal)).await {
            Ok(Some(session)) if prefix_of(session) == prefix_of(proposal.session) => Ok(session),
            _ if !must_agree => Ok(proposal.session),
            Ok(_) => {
                let why = "another run of this load is starting, and this one could count its events twice; run it \
                           again when that has ended";
                Err(refused(group, why.into()))
            }
            // The write reports the missing permission.
            Err(error) if is_forbidden(&error) => Ok(proposal.session),
            Err(error) => Err(failed(group)(error)),
        }
    }

    /// Publishes a claim, and then returns those of the other runs.
    async fn exchange(&self, claim: Claim, proposal: Proposal) -> Result<Vec<Claim>, AdminError> {
        self.record.update(|load| details::set(load, SESSION_CLAIM, &claim));
        self.record.save().await?;
        let loads = self.group.client().loads(&self.group.definition().full_name()).await?.loads;
        Ok(other_claims(&loads, self.record_id(), proposal))
    }
}

/// Whether the caller lacks a permission.
pub(super) fn is_forbidden(error: &AdminError) -> bool {
    matches!(error, AdminError::Rejected { error, .. } if error.to_body().code == ErrorCode::Forbidden)
}

/// Runs the protocol. `None` if other runs kept outbidding this one.
async fn agree<Error, Exchange: Future<Output = Result<Vec<Claim>, Error>>>(
    run: u64,
    proposal: Proposal,
    exchange: impl Fn(Claim) -> Exchange,
) -> Result<Option<u128>, Error> {
    let mut own = Claim { input: proposal.input, ballot: Ballot { round: 0, run }, accepted: None };
    let highest = |claims: &[Claim]| claims.iter().map(|claim| claim.ballot).max();
    for attempt in 0..ATTEMPTS_MAX {
        let mut others = exchange(own).await?;
        if highest(&others) < Some(own.ballot) {
            let accepted = others.iter().chain([&own]).filter_map(|claim| claim.accepted);
            let session = accepted.max_by_key(|accepted| accepted.ballot).map_or(proposal.session, |last| last.session);
            own.accepted = Some(Accepted { ballot: own.ballot, session });
            others = exchange(own).await?;
            if highest(&others) < Some(own.ballot) {
                return Ok(Some(session));
            }
        }
        own.ballot.round = highest(&others).map_or(0, |ballot| ballot.round).saturating_add(1);
        // The ID is random, so runs pause for different times.
        stoa_env::sleep(Duration::from_millis(run % (FIRST_PAUSE_MS_MAX << attempt))).await;
    }
    Ok(None)
}

/// The claims of the runs that may be writing the input, or may have written it since this one began.
fn other_claims(loads: &[Load], run: u64, proposal: Proposal) -> Vec<Claim> {
    let started_us = loads.iter().find(|load| load.id == run).map_or(i64::MAX, |load| load.started_us);
    let claim_of = |load: &Load| {
        let mut claim = details::get(load, SESSION_CLAIM).filter(|claim| claim.input == proposal.input)?;
        claim.accepted.take_if(|accepted| Some(start_us_of(accepted.session)) <= proposal.previous.map(start_us_of));
        let is_usable =
            claim.accepted.is_none_or(|accepted| prefix_of(accepted.session) == prefix_of(proposal.session));
        let takes_part = match load.outcome {
            LoadOutcome::Running => true,
            // It may only be paused. If it is dead, it must not block the load under a later definition.
            LoadOutcome::Interrupted => is_usable,
            _ => load.updated_us >= started_us,
        };
        takes_part.then_some(claim)
    };
    loads.iter().filter(|load| load.id != run).filter_map(claim_of).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::{BTreeMap, BTreeSet};

    use futures_util::future::join_all;
    use stoa_protocol::sample::mix;

    use super::*;

    /// Load records whose writes and reads take a random time. One step in ten kills its run.
    struct Records {
        claims: RefCell<BTreeMap<u64, Claim>>,
        random: RefCell<u64>,
    }

    struct Killed;

    impl Records {
        fn draw(&self) -> u64 {
            mix(self.random.replace_with(|state| state.wrapping_add(0x9e37_79b9_7f4a_7c15)))
        }

        async fn step(&self) -> Result<(), Killed> {
            stoa_env::sleep(Duration::from_millis(self.draw() % (1 << (self.draw() % 8)))).await;
            if self.draw().is_multiple_of(10) { Err(Killed) } else { Ok(()) }
        }

        async fn exchange(&self, own: Claim) -> Result<Vec<Claim>, Killed> {
            self.step().await?;
            self.claims.borrow_mut().insert(own.ballot.run, own);
            self.step().await?;
            Ok(self.claims.borrow().values().filter(|claim| claim.ballot.run != own.ballot.run).copied().collect())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn all_runs_that_stay_alive_agree_on_one_session() {
        let mut shared = 0;
        for seed in 0..3_000 {
            let records = &Records { claims: RefCell::default(), random: RefCell::new(mix(seed)) };
            let runs = (0..2 + seed % 7).map(|session| {
                let proposal = Proposal { input: 1, session: session.into(), previous: None };
                agree(records.draw(), proposal, |claim| records.exchange(claim))
            });
            let agreed = Vec::from_iter(join_all(runs).await.into_iter().flatten());
            assert!(!agreed.contains(&None), "seed {seed}: a run gave up");
            assert!(BTreeSet::from_iter(&agreed).len() <= 1, "seed {seed}: {agreed:?}");
            shared += usize::from(agreed.len() > 1);
        }
        assert!(shared > 1_000, "{shared}");
    }
}
