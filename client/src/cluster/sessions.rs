//! Asks a partition about its writer sessions.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::message::{Kind, NewestSessionAnswer, NewestSessionRequest, SessionAnswer, SessionRequest};
use stoa_protocol::repartition::NewestSessionsRequest;
use stoa_protocol::{ErrorCode, PartitionId};

use crate::cluster::client::Client;
use crate::cluster::leader_call::{Resend, as_query_error};
use crate::error::WriteError;

impl<T: Transport> Client<T> {
    /// The last sequence number of a writer session that a partition has applied.
    ///
    /// # Errors
    /// [`WriteError`], never with an unknown outcome.
    pub async fn session(
        &self,
        partition: PartitionId,
        session: u128,
        deadline: Duration,
    ) -> Result<SessionAnswer, WriteError> {
        let request = SessionRequest { partition, session };
        self.ask_leader(partition, Kind::Session, &request, deadline, Resend::Always).await.map_err(as_query_error)
    }

    /// The most recently used writer session in a partition whose ID has this upper half, and the partition's current
    /// time. `None` if the leader's release does not support the request.
    ///
    /// # Errors
    /// [`WriteError`], never with an unknown outcome.
    pub async fn newest_session(
        &self,
        partition: PartitionId,
        upper_half: u64,
        deadline: Duration,
    ) -> Result<Option<NewestSessionAnswer>, WriteError> {
        let request = NewestSessionRequest { partition, upper_half };
        match self.ask_leader(partition, Kind::NewestSession, &request, deadline, Resend::Always).await {
            Ok(answer) => Ok(Some(answer)),
            // This request has no other reason to be a bad request.
            Err(WriteError::Rejected(error))
                if error.refusal().is_some_and(|body| body.code == ErrorCode::BadRequest) =>
            {
                Ok(None)
            }
            Err(error) => Err(as_query_error(error)),
        }
    }

    /// Like [`newest_session`](Self::newest_session) for several upper halves. Of their newest sessions, it returns the
    /// one with the highest lower half.
    ///
    /// # Errors
    /// [`WriteError`], never with an unknown outcome. Nodes before cluster version 8 reject the request.
    pub async fn newest_session_of(
        &self,
        partition: PartitionId,
        upper_halves: &[u64],
        deadline: Duration,
    ) -> Result<NewestSessionAnswer, WriteError> {
        let request = NewestSessionsRequest { partition, upper_halves: upper_halves.to_vec() };
        self.ask_leader(partition, Kind::NewestSessions, &request, deadline, Resend::Always)
            .await
            .map_err(as_query_error)
    }
}
