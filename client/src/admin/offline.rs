//! [Offline-only feature groups](stoa_protocol::offline).

use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::added_operations::{AddedKind, AnyKind, FinishRefill};
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::offline::{Unserved, UnservedList};

use crate::admin::backup::RETRY_LIMIT;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::decode_into;
use crate::cluster::older_nodes::is_unknown_request;
use crate::error::{AdminError, admin_error};

impl<T: Transport> Client<T> {
    /// Lists the feature groups that serve no online reads. `of` limits the result to one feature group, or to those of
    /// a view. The result is at least as new as the last definition that this client has fetched, and needs no metadata
    /// leader.
    ///
    /// # Errors
    /// [`AdminError`]. For a view, rejected unless the caller may read all of its features.
    pub async fn unserved_groups(&self, of: Option<Subject>) -> Result<Vec<(FullName, Unserved)>, AdminError> {
        let (kind, mut list) = (AnyKind::Added(AddedKind::ListUnserved), None::<UnservedList>);
        let result = self.ask_any_node(kind, self.inner.shared.body(&of), &mut decode_into(&mut list)).await;
        match result {
            Err(error) if !is_unknown_request(&error) => Err(admin_error("catalog request", error, OPEN_DEADLINE, 1)),
            _ => Ok(list.unwrap_or_default().groups),
        }
    }

    /// Why a feature group, such as `shop/prices@1`, serves no online reads, or `None` if it serves them.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller cannot see it.
    pub async fn unserved(&self, group: &str) -> Result<Option<Unserved>, AdminError> {
        let group = Subject::Group(FullName::parse("the name of a feature group", group)?);
        Ok(self.unserved_groups(Some(group)).await?.pop().map(|(_, why)| why))
    }

    /// Whether a feature group has `online: false`.
    ///
    /// # Errors
    /// As [`Self::unserved`].
    pub async fn is_offline(&self, group: &str) -> Result<bool, AdminError> {
        Ok(self.unserved(group).await?.is_some_and(Unserved::is_offline))
    }

    /// Enables reads of a formerly offline-only feature group after its refill, which loads its online rows. First
    /// waits until the replicas have applied the refill up to `end`.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller may not write it, or it is offline-only again.
    pub async fn finish_refill(&self, end: &ChangePosition) -> Result<(), AdminError> {
        self.wait_for_replicas(end).await;
        self.ask_added::<FinishRefill>("refill completion", &end.group, RETRY_LIMIT).await?;
        self.sync_version().await;
        Ok(())
    }
}
