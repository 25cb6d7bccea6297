//! Finds feature groups and views by name in this node's copy of the catalog. If that lookup fails, the request goes to
//! the cluster, because the definition may be new and because a denial must be audited.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use serde::Deserialize;
use stoa_catalog::Catalog;
use stoa_client::{Client, View};
use stoa_env::Sharded;
use stoa_protocol::about::FullName;
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::{GroupRequest, ViewAnswer, ViewRequest};
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::view::ViewFeature;
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureView, ViewId};
use utoipa::IntoParams;

use crate::http::auth::Asker;
use crate::http::lock;
use crate::http::node_handle::Way;
use crate::http::problem::Problem;

/// The number of views cached per caller and thread. When it is exceeded, the cache is cleared.
const OPEN_MAX: usize = 64;

#[derive(Clone, Deserialize, IntoParams, PartialEq, Eq, PartialOrd, Ord)]
#[into_params(parameter_in = Path)]
pub struct Named {
    /// The project name.
    #[param(pattern = "^[a-z][a-z0-9_]*$", example = "shop")]
    pub project: String,
    /// The name and version, such as `rank@1`.
    #[param(pattern = "^[a-z][a-z0-9_]*@[0-9]+$")]
    pub name: String,
}

impl Named {
    pub fn full(&self) -> Result<FullName, Problem> {
        Ok(FullName::parse("the name", &format!("{}/{}", self.project, self.name))?)
    }
}

#[derive(Default)]
pub struct OpenViews(Sharded<Mutex<BTreeMap<Named, Arc<Open>>>>);

/// A view that is ready to be read.
pub struct Open {
    pub view: View<Way>,
    /// The encoded Arrow schema, which starts each Arrow response.
    pub schema: OnceLock<Vec<u8>>,
    /// Whether it is a view of a member's catalog, with that cluster's IDs.
    is_forwarded: bool,
}

impl Asker {
    pub async fn group(&self, named: &Named) -> Result<FeatureGroup, Problem> {
        let FullName { project, name, version } = named.full()?;
        match self.inside().state().catalog.open_group(&self.who, &GroupRequest { project, name, version }) {
            Ok(group) => Ok(group),
            Err(_) => Ok(self.client.group(&named.full()?.to_string()).await?.definition().clone()),
        }
    }

    pub(super) async fn view(&self, named: &Named) -> Result<Tagged<ViewAnswer>, Problem> {
        let FullName { project, name, version } = named.full()?;
        let request = ViewRequest { project, name, version };
        let look = || {
            let state = self.inside().state();
            state.catalog.open_view(&self.who, &request).map(|found| {
                let (hidden, mut found) = (state.catalog.hidden_features(&found.view), Tagged::from(found));
                found.fields.set(ON_DEMAND, state.catalog.on_demand(&found.message.view));
                found.fields.set(HIDDEN, Some(&hidden).filter(|hidden| !hidden.is_empty()));
                found
            })
        };
        if let Ok(view) = look() {
            return Ok(view);
        }
        self.client.view(&named.full()?.to_string()).await?;
        self.inside().wait_until(|state| state.catalog.open_view(&self.who, &request).is_ok()).await;
        look().map_err(|_| Problem::new(ErrorCode::NotReady, "the view has not propagated to this node yet"))
    }

    pub async fn open_view(&self, named: &Named) -> Result<Arc<Open>, Problem> {
        if let Some(open) = lock(self.views.0.local()).get(named) {
            return Ok(open.clone());
        }
        let open = Arc::new(Box::pin(self.open_anywhere(named)).await?);
        let mut all = lock(self.views.0.local());
        if all.len() >= OPEN_MAX {
            all.clear();
        }
        Ok(all.entry(named.clone()).or_insert(open).clone())
    }

    /// For callers that look the view's feature groups up in this cluster's catalog.
    pub async fn open_local_view(&self, named: Named) -> Result<Arc<Open>, Problem> {
        let open = self.open_view(&named).await?;
        if open.is_forwarded {
            self.inside()
                .state()
                .catalog
                .check_primary(&FullName::parse("the name", &open.view.plan().name)?.project)?;
            return Err(Problem::new(ErrorCode::NotReady, "the project has just moved to this cluster"));
        }
        Ok(open)
    }

    /// A mirror of the project comes first, so that reads do not depend on another cluster.
    async fn open_anywhere(&self, named: &Named) -> Result<Open, Problem> {
        let found = self.view(named).await?;
        let (local, state) = (open(&self.inside().reader(self.caller.clone()), &found)?, self.inside().state());
        let is_here = state.catalog.federation().is_none_or(|of| state.catalog.hosts(&of.name, &named.project))
            && found.message.groups.iter().all(|group| state.catalog.check_readable(group.id, &[]).is_ok());
        let Some(member) = self.member_for(&named.project).filter(|_| !is_here) else { return Ok(local) };
        let name = &local.view.plan().name;
        let view = self.in_cluster(&member, |client| async move { Ok(client.view(name).await?) }).await?;
        // It stays open until this cluster's catalog changes, so it must not have the columns of an earlier one.
        let columns = |view: &View<Way>| Vec::from_iter(view.columns().map(|of| (of.name.clone(), of.ty)));
        if (columns(&view), &view.plan().keys) != (columns(&local.view), &local.view.plan().keys) {
            return Err(Problem::new(
                ErrorCode::NotReady,
                format!("the view has not propagated to cluster {member} yet"),
            ));
        }
        Ok(Open { view, schema: OnceLock::new(), is_forwarded: true })
    }

    /// Builds a temporary view of the group's features that the caller may read. It is not in the catalog, so nodes
    /// authorize it by its features.
    pub async fn open_group(&self, named: &Named) -> Result<Open, Problem> {
        let group = self.group(named).await?;
        let readable = self.inside().state().catalog.readable(&self.who, group.id);
        let is_here = |catalog: &Catalog| catalog.check_readable(group.id, &Vec::from_iter(readable.clone())).is_ok();
        let (client, group) = match self.member_for(&named.project) {
            Some(_) if !is_here(&self.inside().state().catalog) => Box::pin(self.locate_group(named)).await?,
            _ => (self.client.clone(), self.inside().state().catalog.unfenced(group)),
        };
        // A caller who may read no feature requests all of them, to get an error that says whom to ask for access.
        let wanted = group.live_features().filter(|(at, _)| readable.is_empty() || readable.contains(at));
        let features =
            wanted.map(|(feature, of)| ViewFeature { name: of.name.clone(), group: group.id, feature }).collect();
        let (FullName { project, name, version }, keys) = (named.full()?, group.entity.keys.clone());
        let view = FeatureView {
            id: ViewId(u64::MAX),
            project,
            name,
            version,
            keys,
            features,
            description: String::new(),
            roles: Vec::new(),
        };
        open(&client, &ViewAnswer { view, groups: vec![group] }.into())
    }
}

fn open(client: &Client<Way>, definition: &Tagged<ViewAnswer>) -> Result<Open, Problem> {
    Ok(Open { view: client.view_from(definition)?, schema: OnceLock::new(), is_forwarded: false })
}
