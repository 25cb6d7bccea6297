//! Hidden features. A view is read and its expressions are evaluated with a plan that has all stored columns. The
//! caller and the finished answer get a copy of that plan without the hidden ones, so no accessor can return them.

use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::on_demand::ON_DEMAND;
use stoa_protocol::tagged::Tagged;

use crate::cluster::client::Client;
use crate::error::ReadError;
use crate::read::plan::ViewPlan;
use crate::read::view::View;

impl<T: Transport> Client<T> {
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
