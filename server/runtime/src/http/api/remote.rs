//! Forwards requests from a home cluster to the member that has a project. IDs differ between clusters, so a definition
//! always comes with the client that it is valid for.

use std::time::Duration;

use stoa_catalog::Catalog;
use stoa_client::Client;
use stoa_protocol::message::ViewAnswer;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, FeatureGroup};

use super::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;

/// How long a member gets to accept a connection and return a definition.
const MEMBER_LIMIT: Duration = Duration::from_secs(5);

/// The name of a project's cluster, unless this one is standalone.
pub(super) fn cluster_of(catalog: &Catalog, project: &str) -> Option<String> {
    catalog.federation().map(|_| catalog.primary(project).to_owned())
}

impl ApiCaller {
    /// The member to forward a project's requests to. If the caller's secret must not go there, this cluster serves
    /// them from a mirror or rejects them.
    pub(super) fn member_for(&self, project: &str) -> Option<String> {
        let catalog = &self.node().state().catalog;
        let federation =
            catalog.federation().filter(|federation| federation.is_home() && !catalog.is_primary(project))?;
        let member = &federation.cluster(catalog.primary(project))?.name;
        catalog.may_present(&self.who, member).then(|| member.to_owned())
    }

    /// Runs `ask` with a client of a cluster. Errors name the cluster.
    pub(super) async fn in_cluster<V, F: Future<Output = Result<V, Problem>>>(
        &self,
        name: &str,
        ask: impl FnOnce(Client<ProxyTransport>) -> F,
    ) -> Result<V, Problem> {
        let cluster = self.node().state().catalog.federation().and_then(|of| of.cluster(name)).cloned();
        let cluster =
            cluster.ok_or_else(|| Problem::new(ErrorCode::NotFound, format!("there is no cluster {name}")))?;
        let answer = Box::pin(async { ask(self.client.for_cluster(&cluster).await?).await });
        let answer = tokio::time::timeout(MEMBER_LIMIT, answer).await;
        answer.unwrap_or_else(|_| Err(Problem::new(ErrorCode::NotReady, "no response"))).map_err(|mut problem| {
            problem.error.message.insert_str(0, &format!("cluster {name}: "));
            problem
        })
    }

    /// Runs `ask` in a project's cluster.
    pub(super) async fn in_project<V, F: Future<Output = Result<V, Problem>>>(
        &self,
        project: &str,
        ask: impl FnOnce(Client<ProxyTransport>) -> F,
    ) -> Result<V, Problem> {
        match self.member_for(project) {
            Some(member) => self.in_cluster(&member, ask).await,
            None => ask(self.client.clone()).await,
        }
    }

    /// A feature group in the cluster that has its rows.
    pub(super) async fn locate_group(
        &self,
        path: &NamePath,
    ) -> Result<(Client<ProxyTransport>, FeatureGroup), Problem> {
        let group = self.group(path).await?;
        let Some(member) = self.member_for(&path.project) else {
            self.node().state().catalog.check_readable(group.id, &[])?;
            return Ok((self.client.clone(), group));
        };
        let open = |client: Client<ProxyTransport>| async move {
            let group = client.group(&group.full_name()).await?.definition().clone();
            Ok((client, group))
        };
        self.in_cluster(&member, open).await
    }

    /// A view in the cluster of its project.
    pub(super) async fn locate_view(
        &self,
        path: &NamePath,
    ) -> Result<(Client<ProxyTransport>, Tagged<ViewAnswer>), Problem> {
        let found = self.view(path).await?;
        let Some(member) = self.member_for(&path.project) else { return Ok((self.client.clone(), found)) };
        let open = |client: Client<ProxyTransport>| async move {
            let found = client.view_definition(&found.message.view.full_name()).await?;
            Ok((client, found))
        };
        self.in_cluster(&member, open).await
    }
}
