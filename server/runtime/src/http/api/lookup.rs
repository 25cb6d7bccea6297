//! Finds feature groups and views by name in this node's copy of the catalog. If that lookup fails, the request goes to
//! the cluster, because the definition may be new and because a denial must be audited.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use serde::Deserialize;
use stoa_catalog::{Catalog, Visibility};
use stoa_client::{Client, View};
use stoa_env::Sharded;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::{GroupRequest, ViewAnswer, ViewRequest};
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::view::ViewFeature;
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureView, ViewId};
use utoipa::IntoParams;

use super::read_size::RowSize;
use crate::http::admission::Work;
use crate::http::auth::ApiCaller;
use crate::http::deprecation::DeprecationHeaders;
use crate::http::lock;
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;

/// The number of views cached per caller and thread. When it is exceeded, the cache is cleared.
const CACHED_VIEWS_MAX: usize = 64;

#[derive(Clone, Deserialize, IntoParams, PartialEq, Eq, PartialOrd, Ord)]
#[into_params(parameter_in = Path)]
pub struct NamePath {
    /// The project name.
    #[param(pattern = "^[a-z][a-z0-9_]*$", example = "shop")]
    pub project: String,
    /// The name and version, such as `rank@1`.
    #[param(pattern = "^[a-z][a-z0-9_]*@[0-9]+$")]
    pub name: String,
}

impl NamePath {
    pub fn full(&self) -> Result<FullName, Problem> {
        Ok(FullName::parse("the name", &format!("{}/{}", self.project, self.name))?)
    }
}

#[derive(Default)]
pub struct ViewCache(Sharded<Mutex<BTreeMap<NamePath, Arc<OpenView>>>>);

/// A view that is ready to be read.
pub struct OpenView {
    pub view: View<ProxyTransport>,
    pub size: RowSize,
    /// The encoded Arrow schema, which starts each Arrow response.
    pub schema: OnceLock<Vec<u8>>,
    pub deprecation: Option<DeprecationHeaders>,
    /// Whether the view has `logging`.
    pub is_logged: bool,
    /// Whether it is a view of a member's catalog, with that cluster's IDs.
    is_forwarded: bool,
}

impl ApiCaller {
    pub async fn group(&self, path: &NamePath) -> Result<FeatureGroup, Problem> {
        let FullName { project, name, version } = path.full()?;
        let state = self.node().state();
        let known = state.catalog.group_named(&project, &name, version).map(|known| &known.group);
        let visible = known.filter(|group| state.catalog.visibility(&self.who, group) != Visibility::Nothing);
        self.context.admit(Work::of_definitions(visible)).await?;
        match state.catalog.open_group(&self.who, &GroupRequest { project, name, version }) {
            Ok(group) => Ok(group),
            Err(_) => Ok(self.client.group(&path.full()?.to_string()).await?.definition().clone()),
        }
    }

    pub async fn writable_group(&self, path: &NamePath) -> Result<FeatureGroup, Problem> {
        let group = self.group(path).await?;
        self.check("Write", self.node().state().catalog.may_write(&self.who, group.id))?;
        if let Some(deprecation) = self.deprecation(&Subject::Group(path.full()?)) {
            self.context.deprecation.get_or_init(|| deprecation);
        }
        Ok(group)
    }

    fn deprecation(&self, subject: &Subject) -> Option<DeprecationHeaders> {
        DeprecationHeaders::of(&self.node().state().catalog, subject)
    }

    pub(super) async fn view(&self, path: &NamePath) -> Result<Tagged<ViewAnswer>, Problem> {
        let FullName { project, name, version } = path.full()?;
        let state = self.node().state();
        let known = state.catalog.view_named(&project, &name, version).map(|known| &known.view);
        if let Some(view) = known.filter(|view| state.catalog.may_see_view(&self.who, view)) {
            let work = Work::of_definitions(state.catalog.groups_of(view));
            self.context.admit(work).await?;
        }
        let request = ViewRequest { project, name, version };
        let lookup_locally = || {
            let state = self.node().state();
            state.catalog.open_view(&self.who, &request).map(|found| {
                let (hidden, mut found) = (state.catalog.hidden_features(&found.view), Tagged::from(found));
                found.fields.set(ON_DEMAND, state.catalog.on_demand(&found.message.view));
                found.fields.set(HIDDEN, Some(&hidden).filter(|hidden| !hidden.is_empty()));
                found
            })
        };
        if let Ok(view) = lookup_locally() {
            return Ok(view);
        }
        self.client.view(&path.full()?.to_string()).await?;
        self.node().wait_until(|state| state.catalog.open_view(&self.who, &request).is_ok()).await;
        lookup_locally().map_err(|_| Problem::new(ErrorCode::NotReady, "the view has not propagated to this node yet"))
    }

    pub async fn open_view(&self, path: &NamePath) -> Result<Arc<OpenView>, Problem> {
        if let Some(open) = lock(self.views.0.local()).get(path) {
            return Ok(open.clone());
        }
        let open = Box::pin(self.open_anywhere(path)).await?;
        let is_logged = self.node().state().catalog.logging(&path.full()?).is_some();
        let open =
            Arc::new(OpenView { deprecation: self.deprecation(&Subject::View(path.full()?)), is_logged, ..open });
        let mut all = lock(self.views.0.local());
        if all.len() >= CACHED_VIEWS_MAX {
            all.clear();
        }
        Ok(all.entry(path.clone()).or_insert(open).clone())
    }

    /// For callers that look the view's feature groups up in this cluster's catalog.
    pub async fn open_local_view(&self, path: NamePath) -> Result<Arc<OpenView>, Problem> {
        let open = self.open_view(&path).await?;
        if open.is_forwarded {
            self.node().state().catalog.check_primary(&FullName::parse("the name", &open.view.plan().name)?.project)?;
            return Err(Problem::new(ErrorCode::NotReady, "the project has just moved to this cluster"));
        }
        Ok(open)
    }

    /// A mirror of the project comes first, so that reads do not depend on another cluster.
    async fn open_anywhere(&self, path: &NamePath) -> Result<OpenView, Problem> {
        let found = self.view(path).await?;
        let (local, state) = (open(&self.node().reader(self.caller.clone()), &found)?, self.node().state());
        self.check("Read", state.catalog.may_read_view(&self.who, &found.message.view))?;
        let is_here = state.catalog.federation().is_none_or(|of| state.catalog.hosts(&of.name, &path.project))
            && found.message.groups.iter().all(|group| state.catalog.check_readable(group.id, &[]).is_ok());
        let Some(member) = self.member_for(&path.project).filter(|_| !is_here) else { return Ok(local) };
        let name = &local.view.plan().name;
        let view = self.in_cluster(&member, |client| async move { Ok(client.view(name).await?) }).await?;
        // It stays open until this cluster's catalog changes, so it must not have the columns of an earlier one.
        let columns = |view: &View<ProxyTransport>| Vec::from_iter(view.columns().map(|of| (of.name.clone(), of.ty)));
        if (columns(&view), &view.plan().keys) != (columns(&local.view), &local.view.plan().keys) {
            return Err(Problem::new(
                ErrorCode::NotReady,
                format!("the view has not propagated to cluster {member} yet"),
            ));
        }
        Ok(OpenView { size: RowSize::of(&view), view, is_forwarded: true, ..local })
    }

    /// Builds a temporary view of the group's features that the caller may read. It is not in the catalog, so nodes
    /// authorize it by its features.
    pub async fn open_group(&self, path: &NamePath) -> Result<OpenView, Problem> {
        let group = self.group(path).await?;
        let readable = self.node().state().catalog.readable(&self.who, group.id);
        if readable.is_empty() {
            // Asking for all features gives an error that says whom to ask for access.
            let all = Vec::from_iter(group.live_features().map(|(at, _)| at));
            self.check("Read", self.node().state().catalog.may_read(&self.who, group.id, &all))?;
        }
        let is_here = |catalog: &Catalog| catalog.check_readable(group.id, &Vec::from_iter(readable.clone())).is_ok();
        let (client, group) = match self.member_for(&path.project) {
            Some(_) if !is_here(&self.node().state().catalog) => Box::pin(self.locate_group(path)).await?,
            _ => (self.client.clone(), self.node().state().catalog.unfenced(group)),
        };
        // If this node does not know the feature group yet, the nodes that serve the read decide.
        let wanted = group.live_features().filter(|(at, _)| readable.is_empty() || readable.contains(at));
        let features =
            wanted.map(|(feature, of)| ViewFeature { name: of.name.clone(), group: group.id, feature }).collect();
        let (FullName { project, name, version }, keys) = (path.full()?, group.entity.keys.clone());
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
        let open = open(&client, &ViewAnswer { view, groups: vec![group] }.into())?;
        Ok(OpenView { deprecation: self.deprecation(&Subject::Group(path.full()?)), ..open })
    }
}

fn open(client: &Client<ProxyTransport>, definition: &Tagged<ViewAnswer>) -> Result<OpenView, Problem> {
    let view = client.view_from(definition)?;
    Ok(OpenView {
        size: RowSize::of(&view),
        view,
        schema: OnceLock::new(),
        deprecation: None,
        is_logged: false,
        is_forwarded: false,
    })
}
