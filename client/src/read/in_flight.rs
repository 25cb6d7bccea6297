//! The pending requests of one read. Most reads have only one, which needs no allocation.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

pub(crate) struct InFlight<'a, F> {
    inline: Pin<&'a mut Option<F>>,
    overflow: Option<FuturesUnordered<F>>,
}

impl<'a, F: Future> InFlight<'a, F> {
    pub fn new(inline: Pin<&'a mut Option<F>>) -> Self {
        Self { inline, overflow: None }
    }

    pub fn is_empty(&self) -> bool {
        self.inline.is_none() && self.overflow.as_ref().is_none_or(FuturesUnordered::is_empty)
    }

    /// Adds a request. Its future is large, so it is constructed in place.
    #[inline]
    pub fn push(&mut self, request: impl FnOnce() -> F) {
        match self.inline.is_none() {
            true => self.inline.set(Some(request())),
            false => self.overflow.get_or_insert_default().push(request()),
        }
    }

    /// The output of the next request that finishes. It stays pending while there are no requests.
    pub fn next(&mut self) -> impl Future<Output = F::Output> {
        poll_fn(|context| {
            if let Some(Poll::Ready(output)) = self.inline.as_mut().as_pin_mut().map(|inline| inline.poll(context)) {
                self.inline.set(None);
                return Poll::Ready(output);
            }
            match self.overflow.as_mut().map(|overflow| overflow.poll_next_unpin(context)) {
                Some(Poll::Ready(Some(output))) => Poll::Ready(output),
                _ => Poll::Pending,
            }
        })
    }
}
