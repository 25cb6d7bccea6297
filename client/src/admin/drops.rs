//! Drops views, feature groups, sources and grants from the catalog.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::{Definition, FeatureGroup, parse_full_name};
use stoa_protocol::change::{ChangeRequest, Precondition};
use stoa_protocol::drops::{DropAnswer, DropRequest, GrantDrop};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::message::{GroupRequest, Kind, ViewAnswer, ViewRequest};
use stoa_protocol::review::{ReviewRequest, ReviewedChange};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, FeatureGroupId, Wire};

use crate::admin::assessment::Assessment;
use crate::cluster::client::Client;
use crate::error::{AdminError, admin_error, check_deadline};

/// What can be dropped, by its full name, such as `shop/rank_products@1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Droppable {
    /// A version of a view. Clients that have it open keep reading, or follow its redefinition: see
    /// [`View`](crate::View).
    View(String),
    /// A version of a feature group, whose rows become inaccessible. It is rejected while views or grants refer to it.
    Group(String),
    /// A source, as `project/name`, with its checkpoints.
    Source(String),
    /// Everything that a project was granted of a feature group. From cluster version 22 on, the project's views of it
    /// stay, and their reads fail until it is granted again.
    Grant {
        /// The group.
        group: String,
        /// The project.
        to: String,
    },
}

impl<T: Transport> Client<T> {
    /// Drops something from the catalog, which frees its name for any kind of definition. After a lost response the
    /// call is retried, and never drops a newer object with the same name.
    ///
    /// From cluster version 25 on, [`Client::plan_undo`] brings back a view or feature group for a day.
    ///
    /// It waits up to a second for every node to apply the drop. [`Client::unconfirmed_nodes`] lists any that have not.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the object does not exist or is still in use. The message names its users.
    /// [`AdminError::Unaccepted`] if it has rows, checkpoints, recent readers or named training sets whose loss was not
    /// [accepted](Self::accepting).
    pub async fn drop(&self, what: &Droppable, deadline: Duration) -> Result<DropAnswer, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let end = shared.now().plus(deadline);
        let answer: DropAnswer = match self.drop_request(what, deadline).await? {
            ReviewRequest::Drop(request) => {
                let body = request.to_bytes();
                self.ask_to_change((DROP, Kind::Drop.into()), body, || ReviewRequest::Drop(request), deadline).await?
            }
            ReviewRequest::Change(change) => {
                let answer = self.change_extended(&change.request, deadline).await?;
                return Ok(DropAnswer { version: answer.version, dropped: answer.gone });
            }
            _ => unreachable!("the protocol crate is from the same release"),
        };
        shared.observe_version(answer.version);
        self.wait_for_nodes(end).await;
        Ok(answer)
    }

    /// What a drop would do.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the object does not exist.
    pub async fn assess_drop(&self, what: &Droppable, deadline: Duration) -> Result<Assessment, AdminError> {
        let request = self.drop_request(what, deadline).await?;
        let subject = match what {
            Droppable::View(name) => Some(Subject::View(FullName::parse(NAME, name)?)),
            Droppable::Group(name) => Some(Subject::Group(FullName::parse(NAME, name)?)),
            Droppable::Source(name) => Some(Subject::Source(name.clone())),
            Droppable::Grant { .. } => None,
        };
        let known = subject.map_or_else(Vec::new, |subject| Hazard::of_deletion(&DefinitionId::Of(subject)));
        Ok(self.assess(&request, known, deadline).await)
    }

    /// Looks up the object, so that the request cannot drop a newer one with the same name.
    async fn drop_request(&self, what: &Droppable, deadline: Duration) -> Result<ReviewRequest, AdminError> {
        Ok(ReviewRequest::Drop(match what {
            Droppable::View(name) => {
                let (project, name, version) = parse_full_name(NAME, name)?;
                let found: Tagged<ViewAnswer> = self.find(Kind::View, &ViewRequest { project, name, version }).await?;
                DropRequest::View(found.message.view.id)
            }
            Droppable::Group(name) => DropRequest::Group(self.find_group(name).await?),
            Droppable::Grant { group, to } => {
                DropRequest::Grant(GrantDrop { group: self.find_group(group).await?, to: to.clone() })
            }
            Droppable::Source(name) => {
                let deletion = self.source_deletion(name, deadline).await?;
                return Ok(ReviewRequest::Change(ReviewedChange::new(Vec::new(), deletion.into())));
            }
        }))
    }

    /// A source has no permanent ID, so the change is conditional on its definition.
    async fn source_deletion(&self, name: &str, deadline: Duration) -> Result<ChangeRequest, AdminError> {
        let found = match self.sources(Some(name), deadline).await {
            // A home cluster has only the definition of a source that runs in a member.
            Err(AdminError::Rejected { error, .. }) if error.to_body().code == ErrorCode::WrongCluster => {
                self.definitions(&[DefinitionId::Of(Subject::Source(name.to_owned()))]).await?
            }
            listed => listed?.sources.into_iter().map(|source| Definition::Source(source.definition)).collect(),
        };
        let found = found.into_iter();
        let seen: Vec<Precondition> =
            found.map(|source| Precondition { id: source.id(), fingerprint: source.fingerprint() }).collect();
        let gone = seen.iter().map(|seen| seen.id.clone()).collect();
        Ok(ChangeRequest { definitions: Vec::new(), gone, seen })
    }

    async fn find_group(&self, name: &str) -> Result<FeatureGroupId, AdminError> {
        let (project, name, version) = parse_full_name(NAME, name)?;
        let found: Tagged<FeatureGroup> = self.find(Kind::Group, &GroupRequest { project, name, version }).await?;
        Ok(found.message.id)
    }

    async fn find<R: Wire, A: Wire + Send>(&self, kind: Kind, request: &R) -> Result<A, AdminError> {
        let started = self.inner.shared.now();
        self.fetch(kind, request)
            .await
            .map_err(|error| admin_error(DROP, error, self.inner.shared.now().since(started), 1))
    }
}

const DROP: &str = "drop request";
const NAME: &str = "the name of the object to drop";
