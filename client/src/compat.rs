//! The former names of renamed public items. They are hidden from the documentation, and new code must not use them.

use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::fate::KeyFate;
#[cfg(feature = "admin")]
use stoa_protocol::{FeatureGroup, about::FullName, message::RoomAnswer};
use stoa_protocol::{NodeId, PartitionId};
#[cfg(feature = "stream")]
use stoa_protocol::{change_position::ChangePosition, change_stream::Follower};

#[cfg(feature = "admin")]
pub use crate::admin::statistics::Statistics as Facts;
use crate::cluster::client::Client;
use crate::cluster::peers::Peers;
use crate::cluster::routes::Routes;
#[cfg(any(feature = "admin", feature = "stream"))]
use crate::error::AdminError;
use crate::error::{ReadError, WriteError};
use crate::read::plan::ViewPlan;
use crate::read::rows::Rows;
#[cfg(feature = "stream")]
use crate::stream::changes::Changes;
use crate::write::writer::Group;

/// One multi-get as a state machine, which chooses replicas, hedges and retries.
pub mod multi_get {
    pub use crate::read::multi_get::*;
    #[doc(hidden)]
    pub use crate::read::multi_get::{ReadContext as World, SUB_REQUEST_ATTEMPTS_MAX as SECTION_ATTEMPTS_MAX};
}

/// Divides the rows of a read into sub-requests.
pub mod split {
    pub use crate::read::split::*;
    #[doc(hidden)]
    pub use crate::read::split::{SubRequestPlan as SectionPlan, SubRequestWeight as SectionWeight};
}

#[doc(hidden)]
impl<T: Transport> Client<T> {
    pub fn has_left(&self, partition: PartitionId) -> bool {
        self.is_retired(partition)
    }
}

#[cfg(feature = "admin")]
#[doc(hidden)]
impl<T: Transport> Client<T> {
    pub async fn room(&self, node: NodeId, deadline: Duration) -> Result<RoomAnswer, AdminError> {
        self.memory_usage(node, deadline).await
    }

    pub async fn group_facts(&self, group: &FeatureGroup) -> Result<Facts, AdminError> {
        self.group_statistics(group).await
    }

    pub async fn view_facts(&self, view: FullName) -> Result<Facts, AdminError> {
        self.view_statistics(view).await
    }
}

#[cfg(feature = "stream")]
#[doc(hidden)]
impl<T: Transport> Client<T> {
    pub async fn register_follower(
        &self,
        group: &str,
        name: &str,
        hold_bytes: u64,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        self.register_consumer(group, name, hold_bytes, deadline).await
    }

    pub async fn remove_follower(&self, group: &str, name: &str, deadline: Duration) -> Result<(), AdminError> {
        self.remove_consumer(group, name, deadline).await
    }

    pub async fn followers(&self, group: &str) -> Result<Vec<Follower>, AdminError> {
        self.consumers(group).await
    }

    pub async fn release_changes(
        &self,
        name: &str,
        position: &ChangePosition,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        self.acknowledge_changes(name, position, deadline).await
    }
}

#[cfg(feature = "stream")]
#[doc(hidden)]
impl<T: Transport> Changes<T> {
    pub fn hurry_to(&mut self, position: ChangePosition) {
        self.catch_up_to(position)
    }
}

#[doc(hidden)]
impl<T: Transport> Group<T> {
    pub async fn fates(&self, keys: &[Vec<u8>], deadline: Duration) -> Result<Vec<KeyFate>, WriteError> {
        self.key_statuses(keys, deadline).await
    }
}

#[doc(hidden)]
impl Peers {
    pub fn judge(&mut self, node: NodeId, sent: Option<BootTime>, now: BootTime) -> bool {
        self.eject_if_silent(node, sent, now)
    }

    pub fn all_are_well(&self) -> bool {
        self.all_are_healthy()
    }
}

#[doc(hidden)]
impl multi_get::MultiGet {
    pub fn sections_of(&self, request: usize) -> &[u32] {
        self.sub_requests_of(request)
    }
}

#[doc(hidden)]
impl split::Split {
    pub fn mixed(plan: &ViewPlan, rows: &Rows, routes: &Routes) -> Result<Self, ReadError> {
        Self::multi_partition(plan, rows, routes)
    }
}
