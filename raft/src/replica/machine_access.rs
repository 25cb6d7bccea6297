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
    pub async fn ask_machine<M: Machine, V: Send + 'static>(
        &self,
        question: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        if let Some(why) = self.ended() {
            return Err(self.halted(why));
        }
        let asked = self.between_commands(move |machine| {
            let machine: &dyn Any = machine.machine();
            question(machine.downcast_ref().expect("the kind that the replica was started with"))
        });
        asked.await.map_err(|fatal| self.halted(fatal.to_string()))
    }

    /// Like [`Self::query_machine`], for a step of background work. It waits for the CPU budget after it has released
    /// the state machine.
    pub async fn ask_in_background<M: Machine, V: Send + 'static>(
        &self,
        question: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        let background = self.background.clone();
        let (answer, cost) = self.ask_machine(move |machine| background.measure(|| question(machine))).await?;
        self.background.pay_cpu(cost).await;
        Ok(answer)
    }

    /// Runs one step of [`Machine::compact_memory`] between two entries, and returns whether more work remains. Returns
    /// `false` if the replica has halted.
    pub async fn tidy(&self) -> bool {
        self.ended().is_none() && self.between_commands(StateMachine::tidy).await.unwrap_or(false)
    }

    /// Runs `work` on the state machine. Unlike openraft's `with_state_machine`, this logs no error if the caller is
    /// cancelled.
    pub(crate) async fn between_commands<V: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StateMachine) -> V + Send + 'static,
    ) -> Result<V, Fatal<StoaTypes>> {
        let (answer, answered) = oneshot::channel();
        let sent = self.raft.external_state_machine_request(move |machine| {
            let _nobody_waits = answer.send(work(machine));
            Box::pin(async {})
        });
        self.context.run(sent).await?;
        match answered.await {
            Ok(answer) => Ok(answer),
            // The state machine task has ended. Another request returns the reason.
            Err(_) => {
                let asked = Box::pin(self.raft.with_state_machine(|_| Box::pin(async {})));
                Err(self.context.run(asked).await.err().unwrap_or(Fatal::Stopped))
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

    use crate::machine::metadata::RootMachine;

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
    async fn a_question_that_was_given_up_is_no_error_in_the_log() {
        let (errors, asked) = (Arc::new(Errors::default()), Arc::new(AtomicUsize::new(0)));
        let _counted = tracing::subscriber::set_default(errors.clone());
        let (_dir, replica) = crate::testing::start().await;
        let ask = |asked: Arc<AtomicUsize>| move |_: &RootMachine| asked.fetch_add(1, Ordering::Relaxed);
        assert!(replica.ask_machine(ask(asked.clone())).now_or_never().is_none());
        assert_eq!(replica.ask_machine(ask(asked)).await, Ok(1));
        assert_eq!(errors.0.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_question_that_ends_the_machine_halts_the_replica() {
        let (_dir, replica) = crate::testing::start().await;
        let asked = replica.ask_machine(|_: &RootMachine| -> u8 { panic!("a bug") }).await;
        assert_eq!(asked.unwrap_err().code, ErrorCode::Halted);
        assert!(replica.trouble().is_some());
    }
}
