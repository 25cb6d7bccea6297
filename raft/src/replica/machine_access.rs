//! Runs closures on a replica's state machine, on its apply task and between two entries.

use std::any::Any;

use openraft::errors::Fatal;
use stoa_protocol::ErrorBody;
use tokio::sync::oneshot;

use crate::log::types::StoaTypes;
use crate::machine::Machine;
use crate::machine::adapter::StateMachine;
use crate::replica::Replica;

impl Replica {
    /// Runs `query` on the state machine between two entries. `M` must be the type that the replica was started with.
    pub async fn query_machine<M: Machine, V: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        if let Some(why) = self.fatal_error() {
            return Err(self.halt(why));
        }
        let result = self.with_machine(move |machine| {
            let machine: &dyn Any = machine.machine();
            query(machine.downcast_ref().expect("the kind that the replica was started with"))
        });
        result.await.map_err(|fatal| self.halt(fatal.to_string()))
    }

    /// Like [`Self::query_machine`], for a step of background work. It waits for the CPU budget after it has released
    /// the state machine.
    pub async fn query_in_background<M: Machine, V: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        let background = self.background.clone();
        let (result, cost) = self.query_machine(move |machine| background.measure(|| query(machine))).await?;
        self.background.pay_cpu(cost).await;
        Ok(result)
    }

    /// Runs one step of [`Machine::compact_memory`] between two entries, and returns whether more work remains. Returns
    /// `false` if the replica has halted.
    pub async fn compact_memory(&self) -> bool {
        self.fatal_error().is_none() && self.with_machine(StateMachine::compact_memory).await.unwrap_or(false)
    }

    /// Runs `work` on the state machine. Unlike openraft's `with_state_machine`, this logs no error if the caller is
    /// cancelled.
    pub(crate) async fn with_machine<V: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StateMachine) -> V + Send + 'static,
    ) -> Result<V, Fatal<StoaTypes>> {
        let (result, receiver) = oneshot::channel();
        let sent = self.raft.external_state_machine_request(move |machine| {
            let _cancelled = result.send(work(machine));
            Box::pin(async {})
        });
        self.context.run(sent).await?;
        match receiver.await {
            Ok(result) => Ok(result),
            // The state machine task has ended. Another request returns the reason.
            Err(_) => {
                let request = Box::pin(self.raft.with_state_machine(|_| Box::pin(async {})));
                Err(self.context.run(request).await.err().unwrap_or(Fatal::Stopped))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use stoa_protocol::ErrorCode;
    use tracing::span::{Attributes, Id, Record};

    use crate::machine::metadata::MetadataMachine;

    /// Counts the errors that are logged.
    #[derive(Default)]
    struct Errors(AtomicUsize);

    impl tracing::Subscriber for Errors {
        fn enabled(&self, of: &tracing::Metadata<'_>) -> bool {
            of.is_event() && *of.level() == tracing::Level::ERROR
        }
        fn event(&self, _: &tracing::Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[tokio::test]
    async fn a_cancelled_query_logs_no_error() {
        let (errors, count) = (Arc::new(Errors::default()), Arc::new(AtomicUsize::new(0)));
        let _counted = tracing::subscriber::set_default(errors.clone());
        let (_dir, replica) = crate::testing::start().await;
        let query = |count: Arc<AtomicUsize>| move |_: &MetadataMachine| count.fetch_add(1, Ordering::Relaxed);
        assert!(replica.query_machine(query(count.clone())).now_or_never().is_none());
        assert_eq!(replica.query_machine(query(count)).await, Ok(1));
        assert_eq!(errors.0.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_query_that_panics_halts_the_replica() {
        let (_dir, replica) = crate::testing::start().await;
        let result = replica.query_machine(|_: &MetadataMachine| -> u8 { panic!("a bug") }).await;
        assert_eq!(result.unwrap_err().code, ErrorCode::Halted);
        assert!(replica.halt_reason().is_some());
    }
}
