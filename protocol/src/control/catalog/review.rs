//! Asks what a change of definitions would do to access, before it is made. The cluster answers, because an owner
//! cannot see the views of other projects.

use crate::control::catalog::change::ChangeRequest;
use crate::control::catalog::drops::DropRequest;
use crate::control::lifecycle::generation::GenerationCommand;
use crate::model::about::Subject;
use crate::options::extension::Extended;

/// What to review. It needs the same permissions as the change itself.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ReviewRequest {
    /// A change, which may be empty.
    Change(ReviewedChange),
    /// A drop.
    Drop(DropRequest),
    /// A change of generations. Only its [hazards](crate::hazard) are reviewed.
    Generation(GenerationCommand),
}
crate::wire_enum!(ReviewRequest { 1 => Change(x), 2 => Drop(x), 3 => Generation(x) });

/// A change, and where to check `personal` marks afterwards.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ReviewedChange {
    /// The projects and feature groups whose marks are checked, whether or not they change.
    pub subjects: Vec<Subject>,
    /// The change.
    pub request: Extended<ChangeRequest>,
}
crate::wire_struct!(ReviewedChange { subjects: list, request });

impl ReviewedChange {
    /// Combines the fields.
    pub fn new(subjects: Vec<Subject>, request: Extended<ChangeRequest>) -> Self {
        Self { subjects, request }
    }
}

/// Maximum number of warnings of one kind in a [`Review`]. A last one counts the rest.
pub const WARNINGS_MAX: usize = 100;

/// The effects of a change on access.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Review {
    /// Messages for the user.
    pub warnings: Vec<String>,
    /// Up to [`WARNINGS_MAX`] of the views that lose a grant or are dropped implicitly, if the caller may know them.
    pub views: Vec<String>,
}
crate::wire_struct!(Review { warnings: list, views: list });
