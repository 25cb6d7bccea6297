//! Asks the cluster what a change does to access and to readers. A failed review does not stop the change, which may be
//! the remedy for an incident, so the failure becomes a warning.

use std::time::Duration;

use stoa_client::{AdminError, Client, Droppable};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::review::{Review, ReviewRequest, ReviewedChange, WARNINGS_MAX};

use crate::{Changes, Dependents};

/// Long enough for a leader election.
pub const REVIEW_DEADLINE: Duration = Duration::from_secs(5);

/// Warnings about the views that lose a grant or that the caller may not read, about grants and `personal` marks that
/// have no effect, and about the [`Dependents`] of what is deleted. Call it before the changes are applied.
pub async fn review_changes(client: &Client<impl Transport>, changes: &Changes, deadline: Duration) -> Vec<String> {
    let mut warnings = review_access(client, changes, deadline).await;
    let dependents = Dependents::of_all(client, &changes.deleted_views_and_groups(), deadline).await;
    let mut found = dependents.iter().flat_map(Dependents::warnings);
    warnings.extend(found.by_ref().take(WARNINGS_MAX).cloned());
    let more = found.count();
    warnings.extend((more > 0).then(|| format!("{more} more warnings are about the use of deleted definitions")));
    warnings
}

async fn review_access(client: &Client<impl Transport>, changes: &Changes, deadline: Duration) -> Vec<String> {
    let (subjects, mut request) =
        (Vec::from_iter(changes.wanted().iter().filter_map(marked)), changes.request_extended());
    // The cluster applies the change to a copy of its catalog, which is wasted on one that cannot affect access.
    if request.base.gone.is_empty() && !request.base.definitions.iter().any(can_affect_access) {
        if subjects.is_empty() {
            return Vec::new();
        }
        request = ChangeRequest { definitions: Vec::new(), gone: Vec::new(), seen: Vec::new() }.into();
    }
    let request = ReviewRequest::Change(ReviewedChange::new(subjects, request));
    or_warning(Box::pin(client.review(&request, deadline)).await).warnings
}

/// The views of other projects that a drop affects. Call it before the drop.
pub async fn review_drop(client: &Client<impl Transport>, what: &Droppable, deadline: Duration) -> Review {
    or_warning(Box::pin(client.review_drop(what, deadline)).await)
}

fn or_warning(review: Result<Review, AdminError>) -> Review {
    review.unwrap_or_else(|error| {
        let mut review = Review::default();
        review.warnings.push(format!("the effects on grants and `personal` marks could not be checked: {error}"));
        review
    })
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
