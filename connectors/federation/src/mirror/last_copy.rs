//! Stops a mirror that has rows which its source has lost in a rollback, until an operator gives them up.

use anyhow::{Context, bail};
use stoa_client::Scan;
use stoa_env::Transport;
use stoa_protocol::federation::ProgressRequest;
use stoa_protocol::federation_status::MirrorStatus;
use stoa_protocol::message::Caller;
use stoa_protocol::versions::LOADS_VERSION;

use super::Job;
use crate::compare::{Reader, compare_as};
use crate::{Agent, Client};

/// Starts the problem of such a mirror. Released clients could not decode another state.
const LAST_COPY: &str = "it may be the last copy";

/// Whether a mirror has stopped because its source has lost rows.
pub fn is_last_copy(mirror: &MirrorStatus) -> bool {
    mirror.problem.as_ref().is_some_and(|problem| problem.starts_with(LAST_COPY))
}

impl<T: Transport> Agent<T> {
    /// Succeeds if the mirror may take the rows of `scan`. Otherwise it waits for an operator, and ends the attempt.
    pub(super) async fn protect_last_copy(&self, job: &Job, source: &Client<T>, scan: &Scan<T>) -> anyhow::Result<()> {
        let state = self.state();
        let saved = self.data.agent_progress(&ProgressRequest::Load(job.id)).await?;
        let Some(saved) = saved.filter(|_| state.cluster_version >= LOADS_VERSION) else { return Ok(()) };
        if !source.has_lost(&saved.position, scan.position()).await? {
            return Ok(());
        }
        let federation = state.catalog.federation().context("the cluster has left its federation")?;
        let (cluster, theirs) = (&federation.name, scan.definition());
        let project = state.catalog.features_at(cluster, theirs).fingerprint_for(theirs);
        let source = source.on_behalf(Caller { project, principal: String::new() });
        let rows = compare_as(Reader::Mirror, &job.name, &self.data, Some(&source)).await?.unique;
        if rows == 0 {
            return Ok(());
        }
        let save = if job.features.all { "back it up" } else { "dump it" };
        let problem = format!(
            "{LAST_COPY} of {rows} rows that cluster {} has lost. In cluster {cluster}, {save} with --mirror if you need \
             them, then run `stoa federation discard {}`",
            job.source, theirs.project
        );
        tracing::warn!(group = job.name, "a mirror has stopped: {problem}");
        self.update_mirror(job.id, |report| report.problem = Some(problem));
        // Giving the rows up issues a new epoch.
        let (mirror, mut states) = (federation.mirror(job.id), self.states.clone());
        drop(states.wait_for(|state| state.catalog.federation().and_then(|of| of.mirror(job.id)) != mirror).await?);
        self.update_mirror(job.id, |report| report.problem = None);
        bail!("it is starting again")
    }
}
