//! The background loops of a node's process.

use stoa_env::TaskGroup;
use tokio::sync::watch;

/// Loops that the node cannot work without. A panic in one is fatal, as in the node's own loops, because a node that
/// has stopped renewing its certificates or watching its memory would still look healthy. Dropping this aborts them.
#[derive(Default)]
pub(crate) struct Loops {
    tasks: TaskGroup,
    panic: watch::Sender<Option<String>>,
}

impl Loops {
    /// Spawns a loop on the current runtime.
    pub(crate) fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        let panic = self.panic.clone();
        self.tasks.spawn_critical(name, future, move |why| drop(panic.send_replace(Some(why))));
    }

    /// Waits until a loop has panicked, and returns a description that names it.
    pub(crate) async fn wait_for_panic(&self) -> String {
        let mut receiver = self.panic.subscribe();
        let panic = receiver.wait_for(Option::is_some).await.expect("this holds a sender");
        panic.clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_reported_with_the_name_of_its_loop_and_an_ordinary_end_is_not() {
        let loops = Loops::default();
        loops.spawn("end", async {});
        loops.spawn("renew certificates", async { panic!("a mistake") });
        let why = loops.wait_for_panic().await;
        assert!(why.contains("renew certificates") && why.contains("a mistake"), "{why}");
    }
}
