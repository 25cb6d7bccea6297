//! One batch of a load as a step of its session. A number means the same rows in every run of the load, so a partition that has come beyond it
//! has these rows, whoever sent them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stoa_client::{CallError, Client, WriteError, WriteOptions};
use stoa_env::{Transport, planted};
use stoa_protocol::message::{SessionAnswer, SessionStep, WriteAnswer};
use stoa_protocol::{ErrorCode, PartitionId};
use tokio::sync::OnceCell;

use super::ReadyBatch;

/// How long one batch may take over all attempts: a zone may be lost and a leader elected meanwhile.
const BATCH_DEADLINE: Duration = Duration::from_secs(30);

/// A batch on its way.
pub(super) struct Step {
    pub ready: ReadyBatch,
    /// Whether an earlier run had written it.
    pub before: bool,
}

/// Writes the steps of one session.
pub(super) struct Steps<'a, T: Transport> {
    client: &'a Client<T>,
    session: u128,
    /// How far each partition had come before this run.
    found: Mutex<BTreeMap<PartitionId, Arc<OnceCell<SessionAnswer>>>>,
}

impl<'a, T: Transport> Steps<'a, T> {
    pub fn new(client: &'a Client<T>, session: u128) -> Self {
        Self { client, session, found: Mutex::default() }
    }

    /// Writes a batch, unless an earlier run has.
    pub async fn write(&self, Step { ready, .. }: Step) -> (Step, Result<WriteAnswer, WriteError>) {
        let found =
            self.found.lock().unwrap_or_else(PoisonError::into_inner).entry(ready.partition).or_default().clone();
        let (before, outcome) = match found.get_or_try_init(|| self.reached(ready.partition)).await {
            Ok(found) if ready.sequence <= found.last + u64::from(found.last > 0 && planted!(SkipBatchOnResume)) => {
                (true, Ok(repeated(found)))
            }
            Ok(_) => (false, self.send(&ready).await),
            Err(error) => (false, Err(error)),
        };
        (Step { ready, before }, outcome)
    }

    async fn reached(&self, partition: PartitionId) -> Result<SessionAnswer, WriteError> {
        self.client.session(partition, self.session, BATCH_DEADLINE).await
    }

    async fn send(
        &self,
        &ReadyBatch { partition, sequence, ref batch, .. }: &ReadyBatch,
    ) -> Result<WriteAnswer, WriteError> {
        let step = Some(SessionStep { session: self.session, sequence });
        let options = WriteOptions { deadline: BATCH_DEADLINE, step, ..WriteOptions::default() };
        let error = loop {
            match self.client.write(partition, batch, &options).await {
                // As fast as the project's quota allows.
                Err(WriteError::NotTaken { last, .. }) if has_code(&last, ErrorCode::QuotaExceeded) => {}
                Err(error) => break error,
                answer => return answer,
            }
        };
        // Its answer was lost, and a batch behind it has been applied since: a partition knows no rows but those of its last step.
        if let WriteError::Rejected(last) | WriteError::OutcomeUnknown { last, .. } = &error
            && has_code(last, ErrorCode::SessionConflict)
            && let Ok(reached) = self.reached(partition).await
            && reached.last > sequence
        {
            return Ok(repeated(&reached));
        }
        Err(error)
    }
}

/// Stands for the answer to a step that was applied; a load asks nothing of it but which rows were older.
fn repeated(reached: &SessionAnswer) -> WriteAnswer {
    WriteAnswer { index: reached.index, incarnation: 0, applied: 0, older: Vec::new(), repeated: true }
}

fn has_code(error: &CallError, code: ErrorCode) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == code)
}
