//! A cheaper watch channel for openraft. A Raft core updates seven watched values after every event, and few tasks wait
//! for any of them. Tokio's `watch` is built for many waiters: it has eight waiter lists, and checks all of them on
//! every change.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use tokio::sync::Notify;

/// Creates watch channels that have a single waiter list and otherwise behave like Tokio's.
pub struct LightWatch;

struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes. It is incremented under the write lock, so a reader of the value sees the matching version.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified after each change, and when the last sender is dropped.
    changed: Notify,
}

/// Sets the value.
pub struct Sender<T>(Arc<Shared<T>>);

/// Reads the value, and waits for it to change.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl Watch for LightWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (Sender<T>, Receiver<T>) {
        let (version, receivers, changed) = Default::default();
        let shared = Arc::new(Shared { value: RwLock::new(first), version, senders: 1.into(), receivers, changed });
        (Sender(shared.clone()), Receiver::new(&shared, 0))
    }
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<LightWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::SeqCst) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::SeqCst);
        Self { shared: shared.clone(), seen }
    }

    async fn next_change(&mut self) -> Result<(), RecvError> {
        loop {
            // The order matters: no change after the check is missed, and the last change is reported before the
            // channel is reported as closed.
            let changed = self.shared.changed.notified();
            let has_ended = self.shared.senders.load(Ordering::SeqCst) == 0;
            let version = self.shared.version();
            if std::mem::replace(&mut self.seen, version) != version {
                return Ok(());
            }
            if has_ended {
                return Err(RecvError(()));
            }
            changed.await;
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<LightWatch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        // Cooperate, so that a loop that always finds a change still lets other tasks run.
        tokio::task::coop::cooperative(self.next_change())
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version();
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft_rt_tokio::TokioWatch;
    use proptest::prelude::*;

    use super::*;

    /// Performs the steps and returns what was observed. Each step is an operation and the index of a sender or
    /// receiver.
    fn observations<W: Watch>(steps: &[(u8, usize)]) -> Vec<String> {
        let (sender, receiver) = W::channel(0);
        let (mut senders, mut receivers, mut seen) = (vec![sender], vec![receiver], Vec::new());
        for (value, &(step, which)) in steps.iter().enumerate() {
            let (from, to) = (which % senders.len().max(1), which % receivers.len().max(1));
            match (step, senders.get(from), receivers.get_mut(to)) {
                (0, Some(sender), _) => seen.push(format!("sent {}", sender.send(value).is_ok())),
                (1, Some(sender), _) => seen.push(format!("set {}", sender.send_if_different(value % 2))),
                (2, Some(sender), _) => receivers.push(sender.subscribe()),
                (3, Some(sender), _) => senders.push(sender.clone()),
                (4, Some(_), _) => drop(senders.remove(from)),
                (5, _, Some(receiver)) => seen.push(format!("has {}", *receiver.borrow_watched())),
                (6, _, Some(receiver)) => seen.push(format!("takes {}", *receiver.borrow_and_update())),
                (7, _, Some(_)) => receivers.push(receivers[to].clone()),
                (8, _, Some(_)) => drop(receivers.remove(to)),
                (9.., _, Some(receiver)) => {
                    seen.push(format!("{:?}", receiver.changed().now_or_never().map(|end| end.is_ok())));
                }
                _ => {}
            }
        }
        seen
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn it_behaves_like_tokios_watch(steps in prop::collection::vec((0..12_u8, 0..6_usize), 0..60)) {
            prop_assert_eq!(observations::<LightWatch>(&steps), observations::<TokioWatch>(&steps));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_and_the_end_wake_all_that_wait() {
        let (sender, receiver) = LightWatch::channel(0);
        let wait = |mut receiver: Receiver<u8>| {
            stoa_env::spawn("waits", async move { receiver.wait_until_ge(&1).await.is_ok() })
        };
        let (ends, ended) = LightWatch::channel(0);
        let all = [&receiver, &receiver, &receiver, &ended, &ended].map(|receiver| wait(receiver.clone()));
        let second = std::time::Duration::from_secs(1);
        stoa_env::sleep(second).await;
        sender.send(1).unwrap();
        drop(ends);
        let all = stoa_env::timeout(second, futures_util::future::join_all(all)).await.expect("one waits for ever");
        assert_eq!(
            all.into_iter().map(|end| end.unwrap().unwrap()).collect::<Vec<_>>(),
            [true, true, true, false, false]
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn two_threads_that_wait_for_each_other_miss_no_change_nor_the_end() {
        let ((ask, mut asked), (answer, mut answered)) = (LightWatch::channel(0), LightWatch::channel(0));
        let echo = stoa_env::spawn("echo", async move {
            while asked.changed().await.is_ok() {
                answer.send(*asked.borrow_and_update()).unwrap();
            }
        });
        let all = async {
            for number in 1..=20_000 {
                ask.send(number).unwrap();
                answered.wait_until_ge(&number).await.unwrap();
            }
            drop(ask);
            echo.await.unwrap().unwrap();
        };
        stoa_env::timeout(std::time::Duration::from_secs(60), all).await.expect("one waits for ever");
    }
}
