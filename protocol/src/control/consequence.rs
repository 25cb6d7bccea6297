//! What an operation would destroy or break. An operation with a consequence is refused, and changes nothing, unless the
//! caller accepts that kind of consequence.

use std::fmt;
use std::str::FromStr;

/// The most consequences that a refusal describes. It counts the rest.
const DESCRIBED_MAX: usize = 10;

macro_rules! kinds {
    ($(#[doc = $doc:literal] $kind:ident = $bit:literal, $name:literal;)*) => {
        /// A kind of consequence. Its number is its bit in [`Accepted`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum ConsequenceKind {
            $(#[doc = $doc] $kind = $bit,)*
        }

        impl ConsequenceKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in every interface, such as `delete-rows`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// What it means, in one sentence.
            pub fn description(self) -> &'static str {
                match self { $(Self::$kind => $doc.trim(),)* }
            }
        }
    };
}

kinds! {
    /// Rows are deleted.
    DeleteRows = 0, "delete-rows";
    /// Rows expire, online or in history.
    ExpireRows = 1, "expire-rows";
    /// A feature loses its values.
    ClearFeatures = 2, "clear-features";
    /// A source loses its Kafka checkpoints.
    DeleteCheckpoints = 3, "delete-checkpoints";
    /// Callers that have read in the last 8 days can no longer read.
    BreakReaders = 4, "break-readers";
    /// Named training sets are deleted.
    DeleteTrainingSets = 5, "delete-training-sets";
    /// A rollback also undoes later writes.
    UndoWrites = 6, "undo-writes";
    /// Labels see values that were not known at their time.
    LabelLeak = 7, "label-leak";
    /// Aggregates are computed again, which takes time and memory, and interrupts running loads.
    Rebuild = 8, "rebuild";
    /// An input of a model changes its meaning.
    ChangeModelInputs = 9, "change-model-inputs";
    /// Aggregates count events that they have probably counted before.
    CountTwice = 10, "count-twice";
}

impl FromStr for ConsequenceKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|kind| kind.name() == name);
        found.ok_or_else(|| format!("{name:?} is not a kind of consequence; expected one of {}", Accepted::ALL))
    }
}

/// One thing that an operation would destroy or break.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consequence {
    /// What the caller must accept.
    pub kind: ConsequenceKind,
    /// What it happens to, such as `group shop/prices@1`.
    pub subject: String,
    /// The number of rows, checkpoints, readers or training sets, if it is known.
    pub count: Option<u64>,
    /// The same in words, such as `deletes 3 rows`, with the reason for a missing count.
    pub message: String,
}

impl Consequence {
    /// Whether it is known to affect nothing. It then needs no acceptance.
    pub fn is_harmless(&self) -> bool {
        self.count == Some(0)
    }
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.message)
    }
}

/// The kinds of consequences that a caller accepts. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accepted {
    bits: u64,
}
crate::wire_struct!(Accepted { bits });

impl Accepted {
    /// Every kind, also those of later releases.
    pub const ALL: Self = Self { bits: u64::MAX };

    /// Whether it has this kind.
    pub fn contains(self, kind: ConsequenceKind) -> bool {
        self.bits & Self::from(kind).bits != 0
    }

    /// Its kinds.
    pub fn kinds(self) -> impl Iterator<Item = ConsequenceKind> {
        ConsequenceKind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }

    /// The kinds of both.
    #[must_use]
    pub fn and(self, other: impl Into<Self>) -> Self {
        Self { bits: self.bits | other.into().bits }
    }

    /// Checks that each of the consequences is harmless or accepted.
    ///
    /// # Errors
    /// With those that are neither.
    pub fn check<'a>(self, consequences: impl IntoIterator<Item = &'a Consequence>) -> Result<(), Unaccepted> {
        let is_unaccepted = |consequence: &&Consequence| !consequence.is_harmless() && !self.contains(consequence.kind);
        let consequences = Vec::from_iter(consequences.into_iter().filter(is_unaccepted).cloned());
        let accept = self.and(Self::from_iter(consequences.iter().map(|consequence| consequence.kind)));
        if consequences.is_empty() { Ok(()) } else { Err(Unaccepted { consequences, accept }) }
    }
}

impl From<ConsequenceKind> for Accepted {
    fn from(kind: ConsequenceKind) -> Self {
        Self { bits: 1 << kind as u8 }
    }
}

impl FromIterator<ConsequenceKind> for Accepted {
    fn from_iter<I: IntoIterator<Item = ConsequenceKind>>(kinds: I) -> Self {
        kinds.into_iter().fold(Self::default(), Self::and)
    }
}

/// The names, separated by commas.
impl fmt::Display for Accepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.kinds().map(ConsequenceKind::name)).join(","))
    }
}

impl FromStr for Accepted {
    type Err = String;

    fn from_str(names: &str) -> Result<Self, String> {
        names.split_terminator(',').map(ConsequenceKind::from_str).collect()
    }
}

/// The refusal of an operation whose consequences the caller has not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}. If that is intended, pass --accept {accept}", self.summary())]
#[non_exhaustive]
pub struct Unaccepted {
    /// The consequences that were not accepted.
    pub consequences: Vec<Consequence>,
    /// What to accept in order to proceed: their kinds, and those that were already accepted.
    pub accept: Accepted,
}

impl Unaccepted {
    /// The message without the remedy, which differs between interfaces.
    pub fn summary(&self) -> String {
        let mut parts = Vec::from_iter(self.consequences.iter().take(DESCRIBED_MAX).map(ToString::to_string));
        let more = self.consequences.len() - parts.len();
        parts.extend((more > 0).then(|| format!("and {more} more")));
        format!("nothing was changed, because of these consequences: {}", parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consequence(kind: ConsequenceKind, count: Option<u64>) -> Consequence {
        Consequence { kind, subject: "group shop/prices@1".into(), count, message: kind.description().into() }
    }

    #[test]
    fn accepting_one_kind_accepts_no_other_and_the_refusal_says_what_suffices() {
        for accepted in ConsequenceKind::ALL {
            for kind in ConsequenceKind::ALL {
                let found = [consequence(*accepted, Some(1)), consequence(*kind, Some(1))];
                let refusal = Accepted::from(*accepted).check(&found).err();
                assert_eq!(refusal.is_none(), accepted == kind);
                let Some(refusal) = refusal else { continue };
                assert_eq!(refusal.consequences, found[1..]);
                let printed: Accepted = refusal.to_string().rsplit(' ').next().unwrap().parse().unwrap();
                assert_eq!(printed.check(&found), Ok(()));
            }
        }
    }

    #[test]
    fn only_a_count_of_zero_is_harmless() {
        let is_refused = |count| Accepted::default().check(&[consequence(ConsequenceKind::DeleteRows, count)]).is_err();
        assert_eq!([Some(0), Some(1), None].map(is_refused), [false, true, true]);
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_valid_ones() {
        assert_eq!("".parse(), Ok(Accepted::default()));
        assert!("delete-rows,all".parse::<Accepted>().unwrap_err().contains("one of delete-rows,expire-rows"));
    }
}
