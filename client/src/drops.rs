//! Views, groups and grants leave the catalog.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::catalog::{FeatureGroup, parse_full_name};
use stoa_protocol::drops::{DropAnswer, DropRequest, GrantDrop};
use stoa_protocol::message::{GroupRequest, Kind, ViewAnswer, ViewRequest};

use crate::admin::{check_deadline, failed};
use crate::client::Client;
use crate::error::AdminError;
use crate::writer::ask_root;

/// What can be dropped, by its full name, such as `shop/rank_products@1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Droppable {
    /// A version of a view. Clients that have it open read on.
    View(String),
    /// A version of a feature group, whose rows are out of reach then: refused while views read it or projects are granted it.
    Group(String),
    /// All that a project was granted of a group: refused while its views read the group.
    Grant {
        /// The group.
        group: String,
        /// The project.
        to: String,
    },
}

impl<T: Transport> Client<T> {
    /// Takes something out of the catalog. Its name is free then, for a definition of whatever kind. A call whose answer was
    /// lost is repeated, and never takes a namesake that was defined in between.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such thing, or if somebody reads it, in words that say who.
    pub async fn drop(&self, what: &Droppable, deadline: Duration) -> Result<DropAnswer, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let request = self.find(what).await?;
        let result = ask_root(shared, Kind::Drop, &request, started.plus(deadline)).await;
        let answer: DropAnswer =
            result.map_err(|failure| failed(DROP, failure.last, shared.now().since(started), failure.attempts))?;
        shared.hear_of_map(answer.version);
        Ok(answer)
    }

    /// The number of what has the name.
    async fn find(&self, what: &Droppable) -> Result<DropRequest, AdminError> {
        let started = self.inner.shared.now();
        let refused = |error| failed(DROP, error, self.inner.shared.now().since(started), 1);
        let (name, is_view) = match what {
            Droppable::View(name) => (name, true),
            Droppable::Group(name) | Droppable::Grant { group: name, .. } => (name, false),
        };
        let (project, name, version) = parse_full_name("the name of the object to drop", name)?;
        if is_view {
            let found: ViewAnswer =
                self.fetch(Kind::View, &ViewRequest { project, name, version }).await.map_err(refused)?;
            return Ok(DropRequest::View(found.view.id));
        }
        let found: FeatureGroup =
            self.fetch(Kind::Group, &GroupRequest { project, name, version }).await.map_err(refused)?;
        Ok(match what {
            Droppable::Grant { to, .. } => DropRequest::Grant(GrantDrop { group: found.id, to: to.clone() }),
            _ => DropRequest::Group(found.id),
        })
    }
}

const DROP: &str = "drop request";
