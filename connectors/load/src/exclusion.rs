//! Runs the loads into aggregates without event IDs one at a time, so that each overlap check sees all earlier events.
//!
//! The protocol is Burns's mutual exclusion on the load records, with [`WANTS_EXCLUSION`] as the flag. A load goes on once
//! it has published its flag and then sees no other. It withdraws its flag for as long as an older load has one. Runs of
//! the same load share a session, so they ignore each other. The flag of an interrupted load does not count.

use std::time::Duration;

use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::loads::{Load, LoadOutcome};

use super::details::{self, SESSION_PREFIX, WANTS_EXCLUSION};
use super::job::{failed, refused, unless_forbidden};
use super::{Job, LoadFailure, Progress};

const POLL: Duration = Duration::from_millis(200);

/// The oldest other load that has its flag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rival {
    Older,
    Younger,
}

impl<T: Transport> Job<T> {
    /// Waits until no other load writes. Later ones wait for the end of this one.
    pub(super) async fn exclude_other_loads(&mut self, progress: &dyn Progress) -> Result<(), LoadFailure> {
        if self.is_exclusive && self.needs_rows() {
            let excluded = await_exclusion(|flag| self.exchange_flags(flag, progress)).await;
            unless_forbidden(excluded).map_err(failed(self.group.definition()))?;
            self.earlier_writers = self.other_writers().await?.iter().map(|load| load.id).collect();
        }
        Ok(())
    }

    /// Fails if another load has overtaken this one, which was silent for too long.
    pub(super) async fn check_exclusion(&self) -> Result<(), LoadFailure> {
        let writers = if self.is_exclusive { self.other_writers().await? } else { Vec::new() };
        let Some(other) = writers.iter().find(|load| !self.earlier_writers.contains(&load.id)) else { return Ok(()) };
        let why = format!("this load was paused while {} was loaded, and wrote nothing; run it again", other.input);
        Err(refused(self.group.definition(), why))
    }

    /// Whether an overlap check from this long before the start of the job may have missed the events of another load.
    ///
    /// # Errors
    /// If the loads cannot be listed.
    pub async fn has_other_load_since(&self, before_start: Duration) -> Result<bool, LoadFailure> {
        if !self.is_exclusive {
            return Ok(false);
        }
        let (started_us, others) = self.other_loads().await.map_err(failed(self.group.definition()))?;
        let checked_us = started_us.unwrap_or(i64::MIN).saturating_sub_unsigned(before_start.as_micros() as u64);
        Ok(others.iter().any(|load| load.updated_us > checked_us))
    }

    /// Publishes the flag, and then reads those of the others.
    async fn exchange_flags(&self, flag: bool, progress: &dyn Progress) -> Result<Option<Rival>, AdminError> {
        let mut is_changed = false;
        self.record.update(|load| {
            is_changed = has_flag(load) != flag;
            details::set(load, WANTS_EXCLUSION, &flag);
        });
        if is_changed || !self.record.is_recorded() {
            self.record.save().await?;
        }
        let (started_us, others) = self.other_loads().await?;
        let rivals = others.iter().filter(|load| load.outcome == LoadOutcome::Running && has_flag(load));
        let Some(oldest) = rivals.min_by_key(|load| (load.started_us, load.id)) else { return Ok(None) };
        progress.waiting_for_load(&oldest.input);
        let is_older = (oldest.started_us, oldest.id) < (started_us.unwrap_or(i64::MAX), self.record_id());
        Ok(Some(if is_older { Rival::Older } else { Rival::Younger }))
    }

    /// The other exclusive loads that have begun to write.
    async fn other_writers(&self) -> Result<Vec<Load>, LoadFailure> {
        let (_, mut others) = unless_forbidden(self.other_loads().await).map_err(failed(self.group.definition()))?;
        others.retain(|load| has_flag(load) && details::get(load, SESSION_PREFIX).is_some());
        Ok(others)
    }

    /// The start of this run, unless newer records have evicted its own, and the runs of other loads.
    async fn other_loads(&self) -> Result<(Option<i64>, Vec<Load>), AdminError> {
        let mut loads = self.group.client().loads(&self.group.definition().full_name()).await?.loads;
        let started_us = loads.iter().find(|load| load.id == self.record_id()).map(|load| load.started_us);
        loads.retain(|load| load.identity != self.identity);
        Ok((started_us, loads))
    }
}

fn has_flag(load: &Load) -> bool {
    details::get(load, WANTS_EXCLUSION) == Some(true)
}

async fn await_exclusion<Error, Exchange: Future<Output = Result<Option<Rival>, Error>>>(
    exchange: impl Fn(bool) -> Exchange,
) -> Result<(), Error> {
    let mut flag = true;
    loop {
        let rival = exchange(flag).await?;
        match rival {
            None if flag => return Ok(()),
            None => {}
            Some(_) => stoa_env::sleep(POLL).await,
        }
        flag = rival != Some(Rival::Older);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeSet;
    use std::convert::Infallible;

    use futures_util::future::join_all;
    use stoa_protocol::sample::mix;

    use super::*;

    /// Flags whose writes and reads take a random time. Loads are numbered by age.
    #[derive(Default)]
    struct Flags {
        set: RefCell<BTreeSet<u64>>,
        random: Cell<u64>,
        is_writing: Cell<bool>,
    }

    impl Flags {
        fn draw(&self) -> u64 {
            mix(self.random.replace(self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15)))
        }

        async fn pause(&self) {
            stoa_env::sleep(Duration::from_millis(self.draw() % (1 << (self.draw() % 11)))).await;
        }

        async fn exchange(&self, load: u64, flag: bool) -> Result<Option<Rival>, Infallible> {
            self.pause().await;
            _ = if flag { self.set.borrow_mut().insert(load) } else { self.set.borrow_mut().remove(&load) };
            self.pause().await;
            let oldest = self.set.borrow().iter().copied().find(|other| *other != load);
            Ok(oldest.map(|oldest| if oldest < load { Rival::Older } else { Rival::Younger }))
        }

        async fn run(&self, load: u64) {
            let Ok(()) = await_exclusion(|flag| self.exchange(load, flag)).await;
            assert!(!self.is_writing.replace(true), "two loads write at once");
            self.pause().await;
            self.is_writing.set(false);
            self.set.borrow_mut().remove(&load);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn all_loads_run_and_no_two_write_at_once() {
        for seed in 0..1_000 {
            let flags = Flags { random: Cell::new(mix(seed)), ..Flags::default() };
            let runs = join_all((0..2 + seed % 5).map(|load| flags.run(load)));
            assert!(stoa_env::timeout(Duration::from_secs(600), runs).await.is_ok(), "seed {seed}: a deadlock");
        }
    }
}
