//! TTL, tombstones and tie-breaking behave as specified.
//!
//! - A row is present until its TTL ends, and expired afterwards. It is not found only after a delete, or once it has
//!   been expired for the late horizon (the tombstone retention).
//! - The newer of two events wins, and the higher sequence breaks a tie. An older event cannot come back while the
//!   newer one is retained.
//! - In a live row, a value from an older event expires one TTL after that event.
//!
//! Each key has one writer, which waits for every response. The model therefore knows the exact state of the key,
//! except for the partition's time, which may differ from true time within the bounds of [`TtlModel`].

use stoa_client::ValueStatus;
use stoa_protocol::{OnExpired, Value};

/// A feature group's expiry settings, and how far a partition's time may be from true time. Times are in microseconds.
#[derive(Debug, Clone, Copy)]
pub struct TtlModel {
    /// The time to live.
    pub ttl_us: i64,
    /// The late horizon: how long tombstones and expired rows are retained.
    pub horizon_us: i64,
    /// What a read of an expired row returns.
    pub on_expired: OnExpired,
    /// How far a partition's time may be ahead of true time.
    pub ahead_us: i64,
    /// How far the time that a leader stamps into a command may be behind true time.
    pub stamp_behind_us: i64,
    /// How far the partition's time may be behind on a replica that is up to date. `None` means any amount.
    pub behind_us: Option<i64>,
}

/// An event time and a source sequence.
pub type Event = (i64, u64);

/// A write of one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Put {
    /// The event time and sequence.
    pub event: Event,
    /// The values that it writes.
    pub sets: PutValues,
    /// The true times of the request and the response.
    pub between_us: (i64, i64),
}

/// The values that a write sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutValues {
    /// It sets both features.
    Both(i64),
    /// It sets only the first feature.
    First(i64),
    /// It deletes the row.
    Nothing,
}

/// A row as a read returned it. Its `Debug` output is part of the trace.
#[derive(Debug, Clone, PartialEq)]
pub struct Shown {
    /// The status of the first feature, which every row has.
    pub status: ValueStatus,
    /// The row's event time, if there is a row.
    pub event_time: Option<i64>,
    /// The values of both features.
    pub values: [Value; 2],
    /// The true times of the request and the response.
    pub between_us: (i64, i64),
    /// The staleness that the replica reported, or `None` if it is unknown.
    pub age_us: Option<i64>,
}

/// The expected state of a key.
#[derive(Debug, Clone, PartialEq)]
struct KeyState {
    /// The newest write. It determines the first feature, because every write does.
    put: Put,
    /// The newest event that determines the second feature, and its value. `None` if it was never written.
    second: Option<(Event, Value)>,
}

/// The model of one key.
#[derive(Debug, Clone, Default)]
pub struct KeyModel {
    state: Option<KeyState>,
    /// Whether the state depends on data that may have been removed.
    is_unknown: bool,
}

impl KeyModel {
    /// The newest event that was applied.
    pub fn event(&self) -> Option<Event> {
        self.state.as_ref().map(|state| state.put.event)
    }

    /// Whether the key's state is no longer known, because a write met a row that may or may not have been removed.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// Applies an acknowledged write, and checks whether the response was right to call it `older`.
    pub fn apply_write(&mut self, model: &TtlModel, put: Put, older: bool) -> Option<String> {
        let (_, ended) = put.between_us;
        let Some(state) = &mut self.state else {
            let wrong = older.then(|| format!("{put:?} was called older, and there is nothing newer"));
            self.state = (!older).then(|| KeyState::new(put));
            return wrong;
        };
        // The current state is certainly retained until this time.
        let retained_until_us = match state.put.sets {
            PutValues::Nothing => state.put.between_us.0 - model.stamp_behind_us + model.horizon_us - model.ahead_us,
            _ => state.put.event.0 + model.ttl_us + model.horizon_us - model.ahead_us,
        };
        let is_retained = ended <= retained_until_us;
        let beaten = state.beats(put);
        match (older, beaten) {
            (true, false) => return Some(format!("{put:?} was called older than {state:?}")),
            (false, true) if is_retained => return Some(format!("{put:?} was applied over {state:?}")),
            (true, true) => {}
            (false, true) => *state = KeyState::new(put),
            (false, false) => {
                let replaces_row = put.event >= state.put.event && !matches!(put.sets, PutValues::First(_));
                self.is_unknown |= !is_retained && !replaces_row;
                state.take(put);
            }
        }
        None
    }

    /// Checks a read that was required to see all acknowledged writes of the key.
    pub fn check_read(&self, model: &TtlModel, shown: &Shown) -> Option<String> {
        let row = self.state.as_ref().filter(|state| state.put.sets != PutValues::Nothing);
        let Some(state) = row else {
            return (shown.status != ValueStatus::NotFound).then(|| format!("{shown:?}, and {:?} stands", self.state));
        };
        let (asked, ended) = shown.between_us;
        let (event_time, _) = state.put.event;
        let expires_us = event_time + model.ttl_us;
        let latest_us = ended + model.ahead_us;
        let earliest_us = model.behind_us.zip(shown.age_us).map(|(behind, age)| asked - age - behind);
        let wrong = |reason: &str| Some(format!("{reason}: {shown:?}, of {state:?}"));
        match shown.status {
            ValueStatus::NotFound if latest_us < expires_us + model.horizon_us => return wrong("it is gone too early"),
            ValueStatus::NotFound => return None,
            ValueStatus::Expired if latest_us < expires_us => return wrong("it has expired too early"),
            ValueStatus::Present if earliest_us.is_some_and(|earliest| expires_us <= earliest) => {
                return wrong("it is present, and has expired");
            }
            ValueStatus::Expired | ValueStatus::Present => {}
            _ => return wrong("its first feature was given"),
        }
        if shown.event_time != Some(event_time) {
            return wrong("the event time is another one");
        }
        let (PutValues::Both(first) | PutValues::First(first)) = state.put.sets else { unreachable!("it is a row") };
        let second = match &state.second {
            Some((event, value)) => {
                let expires_us = event.0 + model.ttl_us;
                let is_over = expires_us <= latest_us;
                let is_live =
                    shown.status == ValueStatus::Expired || earliest_us.is_none_or(|earliest| earliest < expires_us);
                let may_be_gone = is_over && shown.status == ValueStatus::Present;
                (is_live && shown.values[1] == *value) || (may_be_gone && shown.values[1] == Value::Null)
            }
            None => shown.values[1] == Value::Null,
        };
        let fits = shown.values[0] == Value::Int(first) && second;
        let is_empty = shown.values == [Value::Null, Value::Null];
        match (shown.status, model.on_expired) {
            (ValueStatus::Expired, OnExpired::Expire) if !is_empty => wrong("its values are handed over"),
            (ValueStatus::Expired, OnExpired::Expire) => None,
            _ if !fits => wrong("the values are other ones"),
            _ => None,
        }
    }
}

impl KeyState {
    /// The state after a write to a key without a row.
    fn new(put: Put) -> Self {
        let second = match put.sets {
            PutValues::Both(value) => Some((put.event, Value::Int(value))),
            PutValues::First(_) => None,
            PutValues::Nothing => Some((put.event, Value::Null)),
        };
        Self { put, second }
    }

    /// Whether newer events already determine every feature that `put` writes.
    fn beats(&self, put: Put) -> bool {
        let second = self.second.as_ref().is_some_and(|(event, _)| put.event < *event);
        put.event < self.put.event && (second || matches!(put.sets, PutValues::First(_)))
    }

    /// Applies a write that is the newest for at least one feature.
    fn take(&mut self, put: Put) {
        let Self { second, .. } = Self::new(put);
        self.second = second.or(self.second.take());
        if put.event >= self.put.event {
            self.put = put;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    fn model(on_expired: OnExpired) -> TtlModel {
        TtlModel {
            ttl_us: 10 * SECOND,
            horizon_us: 10 * SECOND,
            on_expired,
            ahead_us: SECOND,
            stamp_behind_us: SECOND,
            behind_us: Some(SECOND),
        }
    }

    fn put(second: i64, sequence: u64, sets: PutValues, at: i64) -> Put {
        Put { event: (second * SECOND, sequence), sets, between_us: (at * SECOND, at * SECOND + 1) }
    }

    fn shown(status: ValueStatus, event: Option<i64>, values: [Value; 2], at: i64) -> Shown {
        let between_us = (at * SECOND, at * SECOND + 1);
        Shown { status, event_time: event.map(|s| s * SECOND), values, between_us, age_us: Some(0) }
    }

    fn int(a: i64, b: i64) -> [Value; 2] {
        [Value::Int(a), Value::Int(b)]
    }

    fn nulls() -> [Value; 2] {
        [Value::Null, Value::Null]
    }

    #[test]
    fn a_row_is_present_then_expired_then_gone_and_at_no_other_time() {
        use ValueStatus::{Expired, NotFound, Null, Present};
        let model = model(OnExpired::Expire);
        let mut key = KeyModel::default();
        assert_eq!(key.apply_write(&model, put(0, 1, PutValues::Both(7), 0), false), None);
        let good = |status, values, at| {
            let event = (status != NotFound).then_some(0);
            key.check_read(&model, &shown(status, event, values, at))
        };
        for (status, values, from, until) in
            [(Present, int(7, 7), 0, 10), (Expired, nulls(), 9, 99), (NotFound, nulls(), 19, 99)]
        {
            for at in 0..99 {
                let violation = good(status, values.clone(), at);
                assert_eq!(violation.is_none(), (from..=until).contains(&at), "{status:?} at {at}: {violation:?}");
            }
        }
        assert!(good(Expired, int(7, 7), 15).is_some(), "its values are not handed over");
        assert!(good(Present, int(7, 8), 5).is_some() && good(Null, nulls(), 5).is_some());
        let unknown = Shown { age_us: None, ..shown(Present, Some(0), int(7, 7), 50) };
        assert_eq!(key.check_read(&model, &unknown), None, "nobody knows how old that replica is");
    }

    #[test]
    fn serve_last_returns_the_values_of_an_expired_row() {
        let model = model(OnExpired::ServeLast);
        let mut key = KeyModel::default();
        key.apply_write(&model, put(0, 1, PutValues::Both(7), 0), false);
        assert_eq!(key.check_read(&model, &shown(ValueStatus::Expired, Some(0), int(7, 7), 15)), None);
        assert!(key.check_read(&model, &shown(ValueStatus::Expired, Some(0), nulls(), 15)).is_some());
        assert!(key.check_read(&model, &shown(ValueStatus::Expired, Some(1), int(7, 7), 15)).is_some());
    }

    #[test]
    fn ties_go_by_sequence_and_nothing_older_comes_back_while_the_newer_is_remembered() {
        let model = model(OnExpired::Expire);
        let mut key = KeyModel::default();
        assert!(key.apply_write(&model, put(5, 5, PutValues::Both(1), 5), true).is_some(), "there is nothing newer");
        key.apply_write(&model, put(5, 5, PutValues::Both(1), 5), false);
        assert!(key.clone().apply_write(&model, put(5, 4, PutValues::Both(2), 6), false).is_some(), "a lower sequence");
        assert_eq!(key.clone().apply_write(&model, put(5, 4, PutValues::Both(2), 6), true), None);
        assert_eq!(key.clone().apply_write(&model, put(5, 6, PutValues::Both(2), 6), false), None);
        assert!(key.clone().apply_write(&model, put(5, 6, PutValues::Both(2), 6), true).is_some());
        key.apply_write(&model, put(6, 1, PutValues::Nothing, 6), false);
        assert!(
            key.clone().apply_write(&model, put(5, 9, PutValues::Both(3), 13), false).is_some(),
            "the deletion stands"
        );
        assert_eq!(
            key.clone().apply_write(&model, put(5, 9, PutValues::Both(3), 17), false),
            None,
            "it may be forgotten"
        );
        assert_eq!(key.check_read(&model, &shown(ValueStatus::NotFound, None, nulls(), 7)), None);
        assert!(key.check_read(&model, &shown(ValueStatus::Present, Some(5), int(1, 1), 7)).is_some());
    }

    #[test]
    fn an_expired_value_does_not_return_in_a_newer_row() {
        let model = model(OnExpired::Expire);
        let mut key = KeyModel::default();
        key.apply_write(&model, put(0, 1, PutValues::Both(7), 0), false);
        key.apply_write(&model, put(5, 2, PutValues::First(8), 5), false);
        let second = |at: i64| {
            [Value::Int(7), Value::Null].map(|second| {
                let values = [Value::Int(8), second];
                key.check_read(&model, &shown(ValueStatus::Present, Some(5), values, at)).is_none()
            })
        };
        assert_eq!([6, 10, 13].map(second), [[true, false], [true, true], [false, true]]);
    }

    #[test]
    fn a_late_event_sets_the_features_that_no_newer_event_has_set() {
        let model = model(OnExpired::ServeLast);
        let mut key = KeyModel::default();
        key.apply_write(&model, put(5, 1, PutValues::First(8), 5), false);
        assert!(key.clone().apply_write(&model, put(3, 2, PutValues::First(7), 6), false).is_some());
        assert!(
            key.clone().apply_write(&model, put(3, 2, PutValues::Both(7), 6), true).is_some(),
            "nobody has given a second"
        );
        assert_eq!(key.apply_write(&model, put(3, 2, PutValues::Both(7), 6), false), None);
        let present = |key: &KeyModel, values| key.check_read(&model, &shown(ValueStatus::Present, Some(5), values, 7));
        assert_eq!(present(&key, int(8, 7)), None);
        assert!(present(&key, [Value::Int(8), Value::Null]).is_some() && present(&key, int(7, 7)).is_some());
        assert_eq!(key.apply_write(&model, put(4, 3, PutValues::Nothing, 6), false), None);
        assert_eq!(present(&key, [Value::Int(8), Value::Null]), None, "the delete is newer than the second");
        assert!(key.apply_write(&model, put(3, 4, PutValues::Both(6), 6), false).is_some());
        assert!(!key.is_unknown());
        key.apply_write(&model, put(30, 5, PutValues::First(9), 30), false);
        assert!(key.is_unknown(), "what stood may have been swept");
    }
}
