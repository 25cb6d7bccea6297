//! Reads that include the client's recent writes. Their staleness bound is the time since the last write.

use std::pin::pin;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_client::{ReadError, ReadLevel, ReadOptions, Rows, ViewAnswer};
use stoa_env::{BootTime, Clock, RealClock, RealTransport};
use stoa_protocol::limits::DEADLINE_US_MAX;

type View = stoa_client::View<RealTransport>;

const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// The writes that a read's staleness bound is there to include.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub enum OwnWrites {
    /// Whether there are any. The bound applies to all feature groups.
    Any(bool),
    /// The projects that were written to. The caller has set no bound for the others.
    To(Vec<String>),
}

impl OwnWrites {
    pub async fn read(&self, view: &View, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, ReadError> {
        match self {
            Self::Any(false) => view.get(rows, options).await,
            Self::To(written) if view.plan_with_hidden().groups.iter().any(|of| !is_written(&of.name, written)) => {
                Box::pin(read_partly_bounded(view, rows, options, written)).await
            }
            _ => read_bounded(view, rows, options).await,
        }
    }
}

fn is_written(group: &str, written: &[String]) -> bool {
    group.split_once('/').is_none_or(|(project, _)| written.iter().any(|of| of == project))
}

/// What is left of the deadline. A read rejects zero.
fn remaining(options: &ReadOptions, started: BootTime) -> Duration {
    options.deadline.saturating_sub(RealClock.boot().since(started)).max(Duration::from_micros(2))
}

async fn read_bounded(view: &View, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, ReadError> {
    let started = RealClock.boot();
    let answer = view.get(rows, options).await?;
    if !answer.is_stale() {
        return Ok(answer);
    }
    // A busy replica stops waiting for its leader quickly, but after its own write a client prefers to wait.
    let (deadline, partial) = (remaining(options, started) / 2, options.partial);
    let options = ReadOptions { deadline, partial, ..ReadOptions::default() }.linearizable();
    Ok(view.get(rows, &options).await.ok().filter(ViewAnswer::is_complete).unwrap_or(answer))
}

/// A bound applies to the whole view, and makes a mirror wait for its source. So this accepts a read without a bound
/// whose ages show that it has the writes. Until there is one, a bounded read makes the replicas catch up.
async fn read_partly_bounded(
    view: &View,
    rows: &Rows,
    options: &ReadOptions,
    written: &[String],
) -> Result<ViewAnswer, ReadError> {
    // The reads below have shorter deadlines, and so would not reject one that is too long.
    let is_valid = options.deadline <= Duration::from_micros(DEADLINE_US_MAX);
    let (ReadLevel::Local { max_staleness: Some(since_write), .. }, true) = (options.level, is_valid) else {
        return read_bounded(view, rows, options).await;
    };
    let started = RealClock.boot();
    let unbounded = async || {
        let age_max = since_write + RealClock.boot().since(started);
        let (deadline, partial) = (remaining(options, started) / 2, options.partial);
        let options = ReadOptions { deadline, partial, ..ReadOptions::default() };
        let answer = view.get(rows, &options).await?;
        let is_current = |group| (0..answer.rows()).all(|row| answer.age(row, group).is_some_and(|age| age <= age_max));
        let has_writes = answer.groups().enumerate().all(|(at, name)| !is_written(name, written) || is_current(at));
        Ok::<_, ReadError>((has_writes && answer.is_complete()).then_some(answer))
    };
    if let Some(answer) = unbounded().await? {
        return Ok(answer);
    }
    let options = ReadOptions { deadline: remaining(options, started), ..options.clone() };
    let mut repeated = pin!(stoa_env::timeout(options.deadline / 2, async {
        let mut pause = FIRST_PAUSE;
        loop {
            stoa_env::sleep(pause).await;
            match unbounded().await {
                Ok(Some(answer)) => return answer,
                _ => pause += pause / 2,
            }
        }
    }));
    let mut bounded = pin!(read_bounded(view, rows, &options));
    tokio::select! {
        answer = &mut bounded => match answer? {
            answer if answer.is_stale() => Ok(repeated.await.unwrap_or(answer)),
            answer => Ok(answer),
        },
        answer = &mut repeated => match answer {
            Ok(answer) => Ok(answer),
            Err(_) => bounded.await,
        },
    }
}
