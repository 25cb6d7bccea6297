//! What a writer tells leaders about its rows. It follows the caller's project, where older nodes ignore it.

/// Whether a leader may skip the checks. Checks guard against mistakes, so any writer may claim that.
///
/// Only loads mark their writes, so flow control treats every marked write as bulk traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteMark {
    /// The rows are copies of rows that the feature group has accepted before.
    Accepted,
    /// A load has applied the checks with this [fingerprint](super::Checks::fingerprint), and records the results.
    Checked(u64),
    /// A load that has applied no checks.
    Bulk,
}

impl WriteMark {
    /// The caller's project with the mark.
    pub fn append_to(self, project: &str) -> String {
        match self {
            Self::Accepted => format!("{project}!"),
            Self::Bulk => format!("{project}!bulk"),
            Self::Checked(fingerprint) => format!("{project}!{fingerprint}"),
        }
    }

    /// The reverse of [`Self::append_to`].
    pub fn split(project: &str) -> (&str, Option<Self>) {
        match project.split_once('!') {
            None => (project, None),
            Some((project, "")) => (project, Some(Self::Accepted)),
            Some((project, "bulk")) => (project, Some(Self::Bulk)),
            Some((project, fingerprint)) => (project, fingerprint.parse().ok().map(Self::Checked)),
        }
    }
}
