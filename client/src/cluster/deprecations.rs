//! Logs each deprecated view or feature group once per client.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use stoa_protocol::about::{Deprecated, Subject};
use stoa_protocol::escape;

/// The most subjects that are remembered. Beyond that, all are forgotten and can be logged again.
const SUBJECTS_MAX: usize = 4_096;

/// The subjects that a client has warned about.
#[derive(Default)]
pub(crate) struct DeprecationLog(Mutex<BTreeSet<Subject>>);

impl DeprecationLog {
    /// Logs a warning, unless one was logged for this subject.
    pub(crate) fn warn_once(&self, subject: Subject, notice: &Deprecated) {
        let (warning, mut logged) = (notice.warning(&subject), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if logged.len() >= SUBJECTS_MAX {
            logged.clear();
        }
        if logged.insert(subject) {
            tracing::warn!("{}", escape::line(&warning));
        }
    }
}
