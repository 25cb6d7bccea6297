//! Hints that affect when and where a read is served and how it is counted, but never its result.
//!
//! A read request has no spare field. The hints are therefore the number of zeros before the view ID in its
//! [`Caller`], as in `shop#0071`. Nodes of earlier releases parse the same ID, and ignore them.

use crate::wire::codec::Wire;
use crate::wire::envelope::Caller;
use crate::wire::error::{ErrorBody, ErrorCode};

/// Clients recognize the error by this text, so it must never change.
const COLD_MESSAGE: &str = "this replica is still loading the feature group into memory";

/// The hints of one read request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReadHints {
    /// The request continues a chained lookup, so it is served before new reads of the same project.
    pub is_later_round: bool,
    /// The client has another replica to ask. A replica that would read from its snapshot files responds with
    /// [`cold_replica`] instead.
    pub avoids_cold: bool,
    /// A person is looking at the values, or an archiver copies them, so the caller is not listed as a reader.
    /// Permissions, quotas and auditing apply as usual.
    pub is_preview: bool,
}

impl ReadHints {
    /// The hints of a request from this caller.
    pub fn of(caller: &Caller) -> Self {
        let digits = caller.project.rsplit_once('#').map_or("", |(_, view)| view.trim_start_matches('+'));
        // The last digit always belongs to the ID.
        let zeros = digits.bytes().take(digits.len().saturating_sub(1)).take_while(|digit| *digit == b'0').count();
        Self { is_later_round: zeros & 1 != 0, avoids_cold: zeros & 2 != 0, is_preview: zeros & 4 != 0 }
    }

    /// Appends the encoding of `caller` with these hints. `mark` is `#` or `#+`, and `view` is the ID in decimal.
    pub fn put_caller(self, caller: &Caller, mark: &str, view: &str, out: &mut Vec<u8>) {
        let count =
            usize::from(self.is_later_round) + 2 * usize::from(self.avoids_cold) + 4 * usize::from(self.is_preview);
        let zeros = &"0000000"[..count];
        let parts = [caller.project.as_str(), mark, zeros, view];
        (parts.iter().map(|part| part.len()).sum::<usize>() as u32).put(out);
        parts.iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        caller.principal.put(out);
    }
}

impl Caller {
    /// This caller with the hint [`ReadHints::is_preview`], for a scan or change stream. Without a view, a `-` takes the
    /// place of its ID.
    #[must_use]
    pub fn as_preview(&self) -> Self {
        let (project, view) = self.project_and_view();
        let view = view.map_or("-".to_owned(), |id| id.0.to_string());
        Self { project: format!("{project}#0000{view}"), principal: self.principal.clone() }
    }
}

/// The error of a sub-request that was declined because of [`ReadHints::avoids_cold`].
pub fn cold_replica() -> ErrorBody {
    ErrorBody::new(ErrorCode::NotReady, COLD_MESSAGE)
}

/// Whether an error came from [`cold_replica`]. The replica would serve a request without the hint.
pub fn is_cold_replica(error: &ErrorBody) -> bool {
    error.code == ErrorCode::NotReady && error.message == COLD_MESSAGE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ids::ViewId;

    #[test]
    fn hints_reach_the_node_and_leave_the_view_unchanged() {
        let caller = Caller { project: "shop".into(), principal: "ranker".into() };
        for (bits, mark, id) in (0..8).flat_map(|bits| [(bits, "#", 0), (bits, "#+", 0), (bits, "#+", 700)]) {
            let [is_later_round, avoids_cold, is_preview] = [1, 2, 4].map(|bit| bits & bit != 0);
            let (hints, mut out) = (ReadHints { is_later_round, avoids_cold, is_preview }, Vec::new());
            hints.put_caller(&caller, mark, &id.to_string(), &mut out);
            let received = Caller::from_bytes(&out).unwrap();
            assert_eq!(ReadHints::of(&received), hints, "{received:?}");
            assert_eq!(received.project_and_view(), ("shop", Some(ViewId(id))));
            assert_eq!(received.principal, "ranker");
        }
    }

    #[test]
    fn a_stream_can_be_a_preview_with_or_without_a_view() {
        let caller = Caller { project: "shop".into(), principal: "archiver".into() };
        for caller in [caller.by_view(ViewId(7)), caller] {
            let marked = caller.as_preview();
            assert_eq!(ReadHints::of(&marked), ReadHints { is_preview: true, ..ReadHints::default() });
            assert_eq!(marked.project_and_view(), caller.project_and_view());
        }
    }

    #[test]
    fn clients_of_earlier_releases_give_no_hints() {
        for project in ["", "shop", "shop#0", "shop#100", "shop#+100"] {
            let caller = Caller { project: project.into(), ..Caller::default() };
            assert_eq!(ReadHints::of(&caller), ReadHints::default(), "{project}");
        }
    }
}
