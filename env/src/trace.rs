//! Traces in the sense of OpenTelemetry. A task is part of one within [`Trace::over`]; elsewhere a span costs one look at the task.

use std::sync::Arc;

use crate::{Clock, Entropy, OsEntropy, RealClock, WallTime};

tokio::task_local!(static CURRENT: Trace);

/// Takes spans that have ended. It must not wait.
pub type SpanSink = Arc<dyn Fn(&Span) + Send + Sync>;

/// A place in a trace.
#[derive(Clone)]
pub struct Trace {
    /// The trace's number.
    pub id: u128,
    /// The span that new ones are part of; 0 at the root.
    pub parent: u64,
    /// Where they go.
    pub sink: SpanSink,
}

impl Trace {
    /// The place that a `traceparent` header of the W3C names; `None` if it is not sampled, or is no such header.
    pub fn of_header(traceparent: &str, sink: SpanSink) -> Option<Self> {
        let mut parts = traceparent.trim().split('-');
        let mut next = |digits| u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok();
        let (version, id, parent, flags) = (next(2)?, next(32)?, next(16)? as u64, next(2)?);
        (version != 0xff && id != 0 && parent != 0 && flags & 1 == 1).then_some(Self { id, parent, sink })
    }

    /// Makes what `work` does a part of the trace, here and at the nodes that it asks.
    pub fn over<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Begins a span at this place.
    pub fn span(&self, kind: SpanKind, name: String) -> Span {
        let (id, start) = (OsEntropy.next_u64() | 1, RealClock.wall());
        Span { trace: self.clone(), id, kind, name, start, end: start, attributes: Vec::new(), error: None }
    }
}

/// The side of a call that a span is on, by the numbers of OpenTelemetry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// On none.
    Internal = 1,
    /// It answers.
    Server = 2,
    /// It asks.
    Client = 3,
}

/// A piece of work, which ends when this is dropped. It holds no keys, values or secrets.
pub struct Span {
    /// Where it began.
    pub trace: Trace,
    /// Its number.
    pub id: u64,
    /// Its side.
    pub kind: SpanKind,
    /// What is done.
    pub name: String,
    /// From when.
    pub start: WallTime,
    /// Until when.
    pub end: WallTime,
    /// What else is known of it.
    pub attributes: Vec<(&'static str, String)>,
    /// The kind of its failure.
    pub error: Option<String>,
}

impl Span {
    /// Begins one, if this task is part of a trace.
    pub fn begin(kind: SpanKind, name: impl FnOnce() -> String) -> Option<Box<Self>> {
        CURRENT.try_with(|trace| Box::new(trace.span(kind, name()))).ok()
    }

    /// The place of its parts.
    pub fn within(&self) -> Trace {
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
    fn a_header_names_a_place_if_it_is_whole_and_sampled() {
        let place = |text: &str| Trace::of_header(text, Arc::new(|_| {})).map(|trace| (trace.id, trace.parent));
        let good = format!("00-{:032x}-{:016x}-01", 0xab, 0xcd);
        assert_eq!(place(&good), Some((0xab, 0xcd)));
        for bad in
            [good.replace("-01", "-00"), good.replace("ab", "00"), good.replace("cd", "ä"), good.replace("ab", "b")]
        {
            assert_eq!(place(&bad), None, "{bad}");
        }
        assert!((0..good.len()).all(|end| place(&good[..end]).is_none()));
    }
}
