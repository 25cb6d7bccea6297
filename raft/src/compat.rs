//! The former names of methods that applications can reach through `stoa::node::Node`. New code must not use them.

use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::heartbeat::{GroupHeartbeat, HeartbeatReply};
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{ErrorBody, LogIndex, NodeId, ReplicaId};

use crate::replica::quiescence::Heartbeats;
use crate::wal::RecoveredGroup;
use crate::{CompactionLimits, Machine, RaftStatus, RaftTiming, Replica};

#[doc(hidden)]
impl Replica {
    pub fn trouble(&self) -> Option<String> {
        self.halt_reason()
    }

    pub fn is_out(&self) -> bool {
        self.is_halted()
    }

    pub fn leads(&self) -> bool {
        self.is_leader()
    }

    pub async fn ask_machine<M: Machine, V: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        self.query_machine(query).await
    }

    pub async fn ask_in_background<M: Machine, V: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        self.query_in_background(query).await
    }

    pub async fn tidy(&self) -> bool {
        self.compact_memory().await
    }

    pub async fn cut_log(&self, limits: CompactionLimits) {
        self.compact_log(limits).await
    }

    pub fn hold_log(&self, after: Option<LogIndex>) {
        self.retain_log(after)
    }

    pub fn rests(&self) -> bool {
        self.is_quiescent()
    }

    pub fn beats(&self, is_overloaded: bool, may_campaign: impl FnOnce(u32) -> bool) -> Option<Heartbeats> {
        self.coalesced_heartbeats(is_overloaded, may_campaign)
    }

    pub fn echo(&self, from: NodeId, heartbeat: &GroupHeartbeat) -> HeartbeatReply {
        self.handle_coalesced_heartbeat(from, heartbeat)
    }

    pub fn on_echo(&self, heartbeat: &GroupHeartbeat, reply: HeartbeatReply, sent_at: BootTime) {
        self.on_heartbeat_reply(heartbeat, reply, sent_at)
    }

    pub async fn hand_over(&self, to: ReplicaId) -> bool {
        self.transfer_leadership(to).await
    }

    pub async fn transfer_leader(&self, to: ReplicaId) -> bool {
        self.start_leadership_transfer(to).await
    }

    pub async fn barrier(&self, timeout: Duration) -> Result<LogIndex, ErrorBody> {
        self.read_index(timeout).await
    }

    pub async fn confirm(&self, by: ConfirmBy, timeout: Duration) -> Result<LogIndex, ErrorBody> {
        self.confirm_leadership(by, timeout).await
    }

    pub fn heard_leader(&self) -> Option<NodeId> {
        self.live_leader()
    }

    pub fn followers_lack(&self) -> u64 {
        self.follower_lag()
    }

    pub async fn can_spare(&self, replica: ReplicaId, timeout: Duration) -> Result<(), ErrorBody> {
        self.check_removable(replica, timeout).await
    }

    pub async fn form(&self, members: &[(ReplicaId, NodeId)]) -> Result<(), ErrorBody> {
        self.initialize(members).await
    }

    pub async fn is_formed(&self) -> bool {
        self.is_initialized().await
    }

    pub async fn end_formed(&self, members: &[(ReplicaId, NodeId)]) -> RecoveredGroup {
        self.stop_and_initialize(members).await
    }

    pub fn receives_snapshot(&self) -> bool {
        self.is_receiving_snapshot()
    }

    pub fn standing(&self) -> RaftStatus {
        self.raft_status()
    }
}

#[doc(hidden)]
impl RaftTiming {
    pub fn pulse(&self) -> Duration {
        self.tick()
    }

    pub fn rest_after(&self) -> Duration {
        self.quiesce_after()
    }

    pub fn crowd_slack(&self) -> Duration {
        self.overload_timeout_extension()
    }
}
