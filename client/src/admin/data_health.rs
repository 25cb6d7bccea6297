//! The [data health report](stoa_protocol::data_health).

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::about::Subject;
use stoa_protocol::added_operations::GetDataHealth;
use stoa_protocol::data_health::DataHealth;
use stoa_protocol::federation::Location;

use crate::admin::gather::Gathered;
use crate::cluster::client::Client;
use crate::error::AdminError;

/// How long a member has for its report. It covers one of its nodes being down.
const MEMBER_LIMIT: Duration = Duration::from_secs(6);

impl<T: Transport> Client<T> {
    /// This cluster's report on a project, feature group or view, or on everything that the caller may see.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller may not see the subject, or before cluster version 18.
    pub async fn data_health(&self, subject: Option<&Subject>, deadline: Duration) -> Result<DataHealth, AdminError> {
        self.ask_added::<GetDataHealth>("data health request", &subject.cloned(), deadline).await
    }

    /// Like [`Self::data_health`], from this cluster and, in a home cluster, from the members concerned. Each report
    /// comes with the name of its cluster, which is empty for a standalone one.
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_data_health(
        &self,
        subject: Option<&Subject>,
        deadline: Duration,
    ) -> Result<Gathered<Vec<(String, DataHealth)>>, AdminError> {
        let (own, federation) = (self.data_health(subject, deadline).await?, self.federation().await?);
        let mut all = Gathered { found: vec![(federation.name.clone(), own)], missing: Vec::new() };
        let project = subject.and_then(Subject::project);
        if !federation.is_home() || !self.inner.shared.transport.reaches_other_clusters() {
            let primary = project.and_then(|project| federation.elsewhere(project));
            all.missing.extend(primary.map(|name| (name.to_owned(), "ask that cluster or the home cluster".into())));
            return Ok(all);
        }
        let is_wanted = |cluster: &str| {
            let is_there = |Location { definition, .. }: &Location| {
                project.is_none_or(|name| name == definition.project) && definition.clusters().any(|of| of == cluster)
            };
            cluster != federation.name && federation.projects.iter().any(is_there)
        };
        let ask = |client: Self| async move { client.data_health(subject, deadline).await };
        for (cluster, answer) in self.ask_clusters(&federation, is_wanted, MEMBER_LIMIT.min(deadline), ask).await {
            match answer {
                Ok(report) => all.found.push((cluster, report)),
                Err(error) => all.missing.push((cluster, error.message)),
            }
        }
        Ok(all)
    }
}
