//! Asks the cluster what a change would destroy, and what it would do to access.

use std::time::Duration;

use stoa_client::{AdminError, Assessment, Client};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::review::{ReviewRequest, ReviewedChange};

use crate::Changes;

/// Long enough for a leader election.
pub const REVIEW_DEADLINE: Duration = Duration::from_secs(5);

/// Assesses changes before they are applied, and adds their consequences to them. Its warnings are about the views that
/// lose a grant or that the caller may not read, and about grants and `personal` marks that have no effect.
///
/// A review that does not complete does not stop the change, which may be the remedy for an incident. The cluster still
/// refuses a change whose consequences were not accepted.
pub async fn review_changes(client: &Client<impl Transport>, changes: &mut Changes, deadline: Duration) -> Assessment {
    let subjects = Vec::from_iter(changes.wanted().iter().filter_map(marked));
    let mut request = changes.request_extended();
    // The cluster applies the change to a copy of its catalog, which is wasted on one that only adds harmless things.
    let [_, changed, deleted, _] = changes.counts();
    if changed + deleted == 0 && !request.base.definitions.iter().any(can_affect_access) {
        if subjects.is_empty() {
            return Assessment::default();
        }
        request = ChangeRequest { definitions: Vec::new(), gone: Vec::new(), seen: Vec::new() }.into();
    }
    let request = ReviewRequest::Change(ReviewedChange::new(subjects, request));
    let mut assessment = Box::pin(client.assess(&request, changes.hazards(), deadline)).await;
    let is_warning = |error: &mut AdminError| changes.is_empty() || !matches!(error, AdminError::Rejected { .. });
    if let Some(error) = assessment.failure.take_if(is_warning) {
        assessment.review.warnings.push(format!("the effects of the change could not be checked: {error}"));
    }
    changes.set_consequences(assessment.measured());
    assessment
}

/// The project or feature group whose `personal` marks a definition can set or weaken.
fn marked(definition: &Definition) -> Option<Subject> {
    match definition {
        Definition::Project(project) => Some(Subject::Project(project.name.clone())),
        Definition::About(about) if about.features.iter().any(|feature| feature.personal == Some(true)) => {
            Some(about.subject.clone())
        }
        Definition::Grant(of) => {
            Some(Subject::Group(FullName { project: of.project.clone(), name: of.group.clone(), version: of.version }))
        }
        _ => None,
    }
}

fn can_affect_access(definition: &Definition) -> bool {
    match definition {
        Definition::Group(group) => group.features.iter().any(|feature| feature.dropped),
        Definition::About(about) => about.access.is_some() || about.features.iter().any(|of| of.personal.is_some()),
        Definition::Grant(_) => true,
        other => other.view().is_some_and(|view| view.features.iter().any(|of| of.project != view.project)),
    }
}
