//! OpenTelemetry traces. A task is traced while it runs inside [`Trace::scope`]. Elsewhere, a span costs only one
//! task-local lookup.

use std::sync::Arc;

use crate::{Clock, Entropy, OsEntropy, RealClock, WallTime};

tokio::task_local!(static CURRENT: Trace);

/// Receives finished spans. It must not block.
pub type SpanSink = Arc<dyn Fn(&Span) + Send + Sync>;

/// A trace context: the trace and the parent of new spans.
#[derive(Clone)]
pub struct Trace {
    /// The trace ID.
    pub id: u128,
    /// The ID of the parent span, or 0 at the root.
    pub parent: u64,
    /// Receives the finished spans.
    pub sink: SpanSink,
}

impl Trace {
    /// Parses a W3C `traceparent` header. Returns `None` if it is invalid or the trace is not sampled.
    pub fn from_traceparent(traceparent: &str, sink: SpanSink) -> Option<Self> {
        let mut parts = traceparent.trim().split('-');
        let mut next = |digits| u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok();
        let (version, id, parent, flags) = (next(2)?, next(32)?, next(16)? as u64, next(2)?);
        (version != 0xff && id != 0 && parent != 0 && flags & 1 == 1).then_some(Self { id, parent, sink })
    }

    /// Runs `work` in this context. Its spans become part of the trace, including those on the nodes that it calls.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Starts a span in this context.
    pub fn span(&self, kind: SpanKind, name: String) -> Span {
        let (id, start) = (OsEntropy.next_u64() | 1, RealClock.wall());
        Span { trace: self.clone(), id, kind, name, start, end: start, attributes: Vec::new(), error: None }
    }
}

/// A span's role in a remote call. The values are those of OpenTelemetry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// Local work.
    Internal = 1,
    /// Handles a request.
    Server = 2,
    /// Sends a request.
    Client = 3,
}

/// A timed operation, which ends when the span is dropped. It must not contain keys, values or secrets.
pub struct Span {
    /// The context in which it was started.
    pub trace: Trace,
    /// The span ID.
    pub id: u64,
    /// Its role in a remote call.
    pub kind: SpanKind,
    /// The name of the operation.
    pub name: String,
    /// The start time.
    pub start: WallTime,
    /// The end time, which is set on drop.
    pub end: WallTime,
    /// Attributes, as names and values.
    pub attributes: Vec<(&'static str, String)>,
    /// The type of error, if the operation failed.
    pub error: Option<String>,
}

impl Span {
    /// Starts a span, if the current task is traced.
    pub fn begin(kind: SpanKind, name: impl FnOnce() -> String) -> Option<Box<Self>> {
        CURRENT.try_with(|trace| Box::new(trace.span(kind, name()))).ok()
    }

    /// The context for child spans.
    pub fn child_context(&self) -> Trace {
        Trace { parent: self.id, ..self.trace.clone() }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.end = RealClock.wall().max(self.start);
        (self.trace.sink)(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_and_sampled_header_gives_a_context() {
        let context =
            |text: &str| Trace::from_traceparent(text, Arc::new(|_| {})).map(|trace| (trace.id, trace.parent));
        let good = format!("00-{:032x}-{:016x}-01", 0xab, 0xcd);
        assert_eq!(context(&good), Some((0xab, 0xcd)));
        for bad in
            [good.replace("-01", "-00"), good.replace("ab", "00"), good.replace("cd", "ä"), good.replace("ab", "b")]
        {
            assert_eq!(context(&bad), None, "{bad}");
        }
        assert!((0..good.len()).all(|end| context(&good[..end]).is_none()));
    }
}
