//! Opens a view by its name or from its definition.
//!
//! A view is read and its expressions are evaluated with a plan that has all stored columns. The caller and the
//! finished answer get a copy of that plan without the hidden features, so no accessor can return them.

use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::ErrorClass;
use stoa_protocol::about::{DEPRECATED, FullName};
use stoa_protocol::catalog::parse_full_name;
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::{Kind, ViewAnswer as ViewDefinition, ViewRequest};
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::tagged::Tagged;

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{CallError, ReadError};
use crate::read::deprecation::DeprecationWatch;
use crate::read::plan::ViewPlan;
use crate::read::view::View;

impl<T: Transport> Client<T> {
    /// Opens a view by its full name, such as `shop/rank_products@1`. In a federation it reads from the cluster of its
    /// project, and follows the project when that moves. If the view is or becomes [deprecated](View::deprecation), the
    /// client logs one warning.
    ///
    /// # Errors
    /// [`ReadError`] if the name is invalid, the view does not exist, or no node responds within [`OPEN_DEADLINE`].
    pub async fn view(&self, name: &str) -> Result<View<T>, ReadError> {
        let full_name = FullName::parse("the name of a view", name)?;
        let client = Box::pin(self.find_view(name)).await.map_err(|error| view_not_opened(name, error))?;
        let version = client.catalog_version();
        let definition = client.view_definition(name).await?;
        let notice = definition.fields.value(DEPRECATED)?;
        let mut view = client.open_view(&definition).await?.following_name();
        view.deprecation = Some(DeprecationWatch::start(view.clone(), full_name, notice, version));
        Ok(view)
    }

    /// The definition of a view in this cluster, for [`Client::view_of`].
    ///
    /// # Errors
    /// As for [`Client::view`].
    pub async fn view_definition(&self, name: &str) -> Result<Tagged<ViewDefinition>, ReadError> {
        let (project, short, version) = parse_full_name("the name of a view", name)?;
        let request = ViewRequest { project, name: short, version };
        self.fetch(Kind::View, &request).await.map_err(|error| view_not_opened(name, error))
    }

    /// Opens a view from its definition, without a request to the cluster. It does not follow a redefinition.
    ///
    /// # Errors
    /// [`ReadError::View`] if the definition is inconsistent.
    pub fn view_of(&self, definition: &ViewDefinition) -> Result<View<T>, ReadError> {
        let plan =
            ViewPlan::new(definition).map_err(|what| ReadError::View { view: definition.view.full_name(), what })?;
        Ok(View::new(self.pinned_to_catalog().inner, definition.view.id, plan))
    }

    /// Opens a view from the result of [`Client::view_definition`], with its on-demand features and without its hidden
    /// ones. It does not follow a redefinition.
    ///
    /// # Errors
    /// [`ReadError`] if the definition is invalid.
    pub fn view_from(&self, response: &Tagged<ViewDefinition>) -> Result<View<T>, ReadError> {
        let mut view = self.view_with(&response.message, response.fields.value(ON_DEMAND)?.as_ref())?;
        if let Some(hidden) = response.fields.value(HIDDEN)? {
            let all = view.plan_with_hidden();
            let visible = all.columns.iter().enumerate().filter(|(at, _)| !hidden.contains(*at));
            let columns = visible.map(|(_, column)| column.clone()).collect();
            view.visible = Some(Arc::new(ViewPlan { columns, ..all.clone() }));
        }
        Ok(view)
    }
}

pub(crate) fn view_not_opened(name: &str, error: CallError) -> ReadError {
    match error.class() {
        ErrorClass::Reject => ReadError::Rejected { view: name.to_owned(), error: error.to_body() },
        _ => ReadError::Unreachable { view: name.to_owned(), waited: OPEN_DEADLINE, last: error.into() },
    }
}
