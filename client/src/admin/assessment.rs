//! Finds the [consequences](stoa_protocol::consequence) of a change of definitions, and sends the change once they are
//! accepted. [`stoa_protocol::hazard`] describes the protocol.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::added_operations::{AnyKind, ReviewChange};
use stoa_protocol::consequence::{Accepted, Consequence};
use stoa_protocol::hazard::{ACCEPTANCE, Acceptance, HAZARDS, Hazard};
use stoa_protocol::operations::Encoded;
use stoa_protocol::review::{Review, ReviewRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, Wire};

use crate::admin::measurement::Measurements;
use crate::cluster::client::Client;
use crate::error::AdminError;

/// What a change of definitions would do.
#[derive(Debug, Default)]
pub struct Assessment {
    /// Its effects on access.
    pub review: Review,
    /// Why the cluster has not reviewed it. Its consequences can then be incomplete.
    pub failure: Option<AdminError>,
    measurements: Measurements,
    accepted: Accepted,
}

impl Assessment {
    /// What the change would destroy or break.
    pub fn consequences(&self) -> impl Iterator<Item = &Consequence> {
        self.measured().filter(|consequence| !consequence.is_harmless())
    }

    /// Like [`Self::consequences`], with the harmless ones.
    pub fn measured(&self) -> impl Iterator<Item = &Consequence> {
        self.measurements.all.iter().map(|(_, consequence)| consequence)
    }

    /// Whether all rows and checkpoints could be counted.
    pub fn is_counted(&self) -> bool {
        !self.measurements.has_failed_count
    }

    /// Checks that the client which made the assessment may make the change.
    ///
    /// # Errors
    /// The cluster's rejection of the change, or [`AdminError::Unaccepted`].
    pub fn check(&self) -> Result<(), AdminError> {
        match &self.failure {
            Some(rejection @ AdminError::Rejected { .. }) => Err(rejection.clone()),
            _ => Ok(self.accepted.check(self.measured())?),
        }
    }
}

impl<T: Transport> Client<T> {
    /// A handle whose changes of definitions, drops, rebuilds and rollbacks may have these kinds of consequences, and no others.
    ///
    /// ```no_run
    /// # use stoa_client::{Client, ConsequenceKind, Droppable};
    /// # async fn drop(client: Client<stoa_env::RealTransport>) -> Result<(), stoa_client::AdminError> {
    /// let prices = Droppable::Group("shop/prices@1".into());
    /// client.accepting(ConsequenceKind::DeleteRows).drop(&prices, std::time::Duration::from_secs(10)).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn accepting(&self, kinds: impl Into<Accepted>) -> Self {
        let mut shared = self.inner.shared.with_validity(self.inner.shared.validity);
        shared.accepted = kinds.into();
        self.with_shared(shared)
    }

    /// What a change would do. It needs the same permissions as the change. `deadline` applies to each request.
    /// The hazards in `known` are measured even if the cluster does not list them.
    pub async fn assess(&self, request: &ReviewRequest, known: Vec<Hazard>, deadline: Duration) -> Assessment {
        self.assess_except(request, known, Accepted::default(), deadline).await
    }

    async fn assess_except(
        &self,
        request: &ReviewRequest,
        mut hazards: Vec<Hazard>,
        skipped: Accepted,
        deadline: Duration,
    ) -> Assessment {
        let mut assessment = Assessment { accepted: self.inner.shared.accepted, ..Assessment::default() };
        let reviewed = Box::pin(self.ask_added::<ReviewChange>("the change", request, deadline)).await;
        match reviewed.and_then(|answer| Ok((answer.fields.value(HAZARDS)?, answer.message))) {
            Ok((found, review)) => {
                assessment.review = review;
                hazards.extend(found.unwrap_or_default().all);
            }
            Err(error) => assessment.failure = Some(error),
        }
        hazards.sort();
        hazards.dedup();
        hazards.retain(|hazard| !skipped.contains(hazard.kind()));
        assessment.measurements = Box::pin(self.measure(hazards, deadline)).await;
        assessment
    }

    /// Sends a request that can have hazards. If the cluster finds hazards in it, they are measured, and it is sent
    /// again unless one has a consequence that is not accepted. `to_review` returns the same change.
    pub(super) async fn ask_to_change<A: Wire + Send>(
        &self,
        (what, kind): (&'static str, AnyKind),
        request: Vec<u8>,
        to_review: impl FnOnce() -> ReviewRequest,
        deadline: Duration,
    ) -> Result<A, AdminError> {
        let mut acceptance = Acceptance { kinds: self.inner.shared.accepted, harmless: Vec::new() };
        let mut request = Tagged::from(Encoded(request));
        request.fields.set(ACCEPTANCE, Some(&acceptance));
        match self.ask_metadata_tagged(what, kind, request.clone(), deadline).await {
            Err(AdminError::Rejected { error, .. }) if error.to_body().code == ErrorCode::Unaccepted => {}
            outcome => return outcome,
        }
        let assessment = Box::pin(self.assess_except(&to_review(), Vec::new(), acceptance.kinds, deadline)).await;
        assessment.check()?;
        assessment.failure.map_or(Ok(()), Err)?;
        acceptance.harmless.extend(assessment.measurements.all.into_iter().map(|(hazard, _)| hazard));
        request.fields.set(ACCEPTANCE, Some(&acceptance));
        self.ask_metadata_tagged(what, kind, request, deadline).await
    }
}
