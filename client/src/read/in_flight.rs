//! The pending requests of one read. Most reads have only one, which needs no allocation.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

pub(crate) struct InFlight<'a, F> {
    one: Pin<&'a mut Option<F>>,
    more: Option<FuturesUnordered<F>>,
}

impl<'a, F: Future> InFlight<'a, F> {
    pub fn new(one: Pin<&'a mut Option<F>>) -> Self {
        Self { one, more: None }
    }

    pub fn is_empty(&self) -> bool {
        self.one.is_none() && self.more.as_ref().is_none_or(FuturesUnordered::is_empty)
    }

    /// Adds a request. Its future is large, so it is constructed in place.
    #[inline]
    pub fn push(&mut self, request: impl FnOnce() -> F) {
        match self.one.is_none() {
            true => self.one.set(Some(request())),
            false => self.more.get_or_insert_default().push(request()),
        }
    }

    /// The output of the next request that finishes. It stays pending while there are no requests.
    pub fn next(&mut self) -> impl Future<Output = F::Output> {
        poll_fn(|context| {
            if let Some(Poll::Ready(output)) = self.one.as_mut().as_pin_mut().map(|one| one.poll(context)) {
                self.one.set(None);
                return Poll::Ready(output);
            }
            match self.more.as_mut().map(|more| more.poll_next_unpin(context)) {
                Some(Poll::Ready(Some(output))) => Poll::Ready(output),
                _ => Poll::Pending,
            }
        })
    }
}
