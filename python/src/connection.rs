//! A client, and what it opens.

use std::path::PathBuf;
use std::sync::Arc;

use pyo3::prelude::*;
use stoa_client::Client;
use stoa_env::{Address, RealTransport};
use stoa_protocol::catalog::{KeyGiven, ViewFeature, ViewRole};
use stoa_protocol::limits::VIEW_FEATURES_MAX;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::{FeatureGroup, FeatureView, KeyColumn, ViewId};

use crate::engine::{Engine, OfProcess};
use crate::error::{invalid, of_connect, of_read, of_write};
use crate::group::Group;
use crate::view::View;

#[pyclass(frozen)]
pub struct Connection {
    client: OfProcess<Client<RealTransport>>,
    engine: OfProcess<Arc<Engine>>,
}

#[derive(FromPyObject)]
struct Settings {
    seeds: Vec<String>,
    certs: PathBuf,
    principal: String,
    zone: String,
    project: String,
    api_key: Option<String>,
    token: Option<String>,
}

#[pymethods]
impl Connection {
    #[new]
    fn new(py: Python<'_>, settings: Settings) -> PyResult<Self> {
        let Settings { seeds, certs, principal, zone, project, api_key, token } = settings;
        let seeds = seeds.iter().map(|seed| seed.parse().map_err(|why| invalid(format!("the seed {seed:?}: {why}"))));
        let seeds: Vec<Address> = seeds.collect::<PyResult<_>>()?;
        let me = stoa_client::credentials(certs, &principal).map_err(invalid)?;
        if api_key.as_ref().is_some_and(|key| !key.starts_with(stoa_protocol::access::KEY_MARK)) {
            return Err(invalid("api_key is not a valid API key; create one with `stoa key create`"));
        }
        let engine = Engine::start()?;
        let client = engine.wait(py, async {
            match &api_key {
                Some(key) => Client::connect_with_key(seeds, &zone, &project, me, key).await,
                None => Client::connect_to(seeds, &zone, &project, me).await,
            }
        })?;
        let client = client.map_err(of_connect)?;
        token.inspect(|token| client.set_token(token));
        Ok(Self { client: client.into(), engine: engine.into() })
    }

    fn set_token(&self, token: &str) {
        self.client.set_token(token);
    }

    fn view(&self, py: Python<'_>, name: &str) -> PyResult<View> {
        let view = self.engine.wait(py, self.client.view(name))?.map_err(of_read)?;
        Ok(View { view: view.into(), engine: self.engine.clone().into() })
    }

    fn group(&self, py: Python<'_>, name: &str) -> PyResult<Group> {
        let group = self.engine.wait(py, self.client.group(name))?.map_err(of_write)?;
        Ok(Group { group: group.into(), engine: self.engine.clone().into() })
    }

    /// A view that no catalog has, so that rights are checked by its features. Keys and features of part N are called `N.NAME`.
    fn join(&self, parts: Vec<(Py<Group>, Vec<String>)>) -> PyResult<View> {
        let count: usize = parts.iter().map(|(_, features)| features.len()).sum();
        if !(1..=VIEW_FEATURES_MAX).contains(&count) {
            return Err(invalid(format!("{count} features requested; a read must have 1 to {VIEW_FEATURES_MAX}")));
        }
        let groups: Vec<FeatureGroup> = parts.iter().map(|(of, _)| of.get().group.definition().clone()).collect();
        let mut view = FeatureView {
            id: ViewId(0),
            project: groups[0].project.clone(),
            name: groups.iter().map(|group| group.name.as_str()).collect::<Vec<_>>().join("+"),
            version: 1,
            keys: Vec::new(),
            features: Vec::new(),
            description: String::new(),
            roles: Vec::new(),
        };
        groups.iter().zip(&parts).try_for_each(|(group, (_, features))| add_part(&mut view, group, features))?;
        let view = self.client.view_of(&ViewDefinition { view, groups }).map_err(of_read)?;
        Ok(View { view: view.into(), engine: self.engine.clone().into() })
    }
}

fn add_part(view: &mut FeatureView, group: &FeatureGroup, features: &[String]) -> PyResult<()> {
    let (part, places) = (view.roles.len(), group.places());
    let mut role = ViewRole { name: part.to_string(), keys: Vec::new(), features: Vec::new() };
    for key in &group.entity.keys {
        let given = format!("{part}.{}", key.name);
        view.keys.push(KeyColumn { name: given.clone(), ty: key.ty });
        role.keys.push(KeyGiven { key: key.name.clone(), given });
    }
    for name in features {
        let unknown = || invalid(format!("{} has no feature {name}", group.full_name()));
        let feature = *places.get(name.as_str()).ok_or_else(unknown)?;
        role.features.push(view.features.len() as u16);
        view.features.push(ViewFeature { name: format!("{part}.{name}"), group: group.id, feature });
    }
    view.roles.push(role);
    Ok(())
}
