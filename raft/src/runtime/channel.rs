//! Openraft's channels, with boxed messages. A Tokio channel starts with space for 32 messages, which would take 38 KiB
//! per group unboxed.

use openraft_rt::mpsc::{SendError, TryRecvError};
use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend};
use tokio::sync::mpsc;

/// Creates Tokio channels of boxed messages.
pub struct BoxedMpsc;

/// The sending or receiving end of such a channel.
#[derive(Clone)]
pub struct End<E>(E);

impl Mpsc for BoxedMpsc {
    type Sender<T: OptionalSend> = End<mpsc::Sender<Box<T>>>;
    type Receiver<T: OptionalSend> = End<mpsc::Receiver<Box<T>>>;
    type WeakSender<T: OptionalSend> = End<mpsc::WeakSender<Box<T>>>;

    fn buffer_size_range() -> std::ops::RangeInclusive<usize> {
        1..=tokio::sync::Semaphore::MAX_PERMITS
    }

    fn channel<T: OptionalSend>(buffer: usize) -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (End(sender), End(receiver))
    }
}

impl<T: OptionalSend> MpscSender<BoxedMpsc, T> for End<mpsc::Sender<Box<T>>> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + OptionalSend {
        let message = Box::new(message);
        async move { self.0.send(message).await.map_err(|refused| SendError(*refused.0)) }
    }

    fn downgrade(&self) -> End<mpsc::WeakSender<Box<T>>> {
        End(self.0.downgrade())
    }
}

impl<T: OptionalSend> MpscReceiver<T> for End<mpsc::Receiver<Box<T>>> {
    async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.map(|message| *message)
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map(|message| *message).map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

impl<T: OptionalSend> MpscWeakSender<BoxedMpsc, T> for End<mpsc::WeakSender<Box<T>>> {
    fn upgrade(&self) -> Option<End<mpsc::Sender<Box<T>>>> {
        self.0.upgrade().map(End)
    }
}
