//! Computes a view's on-demand features once the responses of all partitions have arrived.
//!
//! An answer reports status, event time and age per feature group. On-demand features that depend on the same feature
//! groups therefore share a virtual group, which follows the stored groups and combines their values.

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::expression::{OutputColumn, Program, Source, Vector};
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::on_demand::{OnDemand, RequestInput};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::read::answer::{ValueStatus, ViewAnswer};
use crate::read::group_rows::GroupRows;
use crate::read::plan::{ColumnPlan, ViewPlan};
use crate::read::rows::Rows;
use crate::read::view::View;
use crate::{Client, ReadError};

/// The name of every virtual group in [`ViewAnswer::groups`].
pub const ON_DEMAND_GROUP: &str = "on_demand";

/// The on-demand features of an open view.
pub(crate) struct OnDemandPlan {
    program: Program,
    /// Their `place` is their index in this list.
    pub columns: Vec<ColumnPlan>,
    /// The stored groups that each virtual group depends on.
    pub groups: Vec<BTreeSet<usize>>,
}

/// The on-demand features of an answer.
pub(crate) struct Computed {
    pub plan: Arc<OnDemandPlan>,
    pub columns: Vec<OutputColumn>,
}

impl OnDemandPlan {
    fn new(stored: &ViewPlan, definition: &OnDemand) -> Result<Self, ReadError> {
        let features = stored.columns.iter().map(|of| (of.name.as_str(), of.ty));
        let program = Program::compile_with_keys(definition, features, &stored.keys)
            .map_err(|error| ReadError::View { view: stored.name.clone(), what: error.to_string() })?;
        let (mut columns, mut groups) = (Vec::new(), Vec::new());
        for (place, output) in program.outputs().iter().enumerate() {
            let group_of =
                |source| if let &Source::Stored(at) = source { Some(stored.columns[at].group) } else { None };
            let used: BTreeSet<usize> = output.sources.iter().filter_map(group_of).collect();
            let at = groups.iter().position(|known| *known == used).unwrap_or_else(|| {
                groups.push(used);
                groups.len() - 1
            });
            columns.push(ColumnPlan {
                name: output.name.clone(),
                ty: output.ty,
                group: stored.groups.len() + at,
                place,
            });
        }
        Ok(Self { program, columns, groups })
    }
}

impl<T: Transport> Client<T> {
    /// As [`Client::view_of`], with the view's on-demand features.
    ///
    /// # Errors
    /// [`ReadError::View`] if the definition is invalid.
    pub fn view_with(&self, definition: &ViewDefinition, on_demand: Option<&OnDemand>) -> Result<View<T>, ReadError> {
        let mut view = self.view_of(definition)?;
        view.on_demand = on_demand.map(|of| OnDemandPlan::new(view.plan(), of).map(Arc::new)).transpose()?;
        Ok(view)
    }

    /// Opens a view from the response to a `View` request.
    pub(crate) async fn open_view(&self, response: &Tagged<ViewDefinition>) -> Result<View<T>, ReadError> {
        self.wait_for_sets(&response.message.groups).await;
        self.view_from(response)
    }
}

impl<T: Transport> View<T> {
    /// The on-demand features as of when the view was opened, if it has any.
    pub fn on_demand(&self) -> Option<&Program> {
        self.on_demand.as_ref().map(|plan| &plan.program)
    }

    /// The request inputs that every read must [set](Rows::set_input).
    pub fn inputs(&self) -> &[RequestInput] {
        self.on_demand().map_or(&[], |program| &program.definition().inputs)
    }

    /// The columns of an answer: the stored features, then the on-demand features.
    pub fn columns(&self) -> impl Iterator<Item = &ColumnPlan> {
        self.plan().columns.iter().chain(self.on_demand_columns())
    }

    /// Whether both views take the same inputs and return the same on-demand columns.
    pub(crate) fn has_signature_of(&self, other: &Self) -> bool {
        self.inputs() == other.inputs() && self.on_demand_columns() == other.on_demand_columns()
    }

    /// Adds the on-demand features to an answer that has the stored ones.
    #[inline(never)]
    pub(crate) fn compute(&self, rows: &Rows, mut answer: ViewAnswer) -> Result<ViewAnswer, ReadError> {
        let rejected = |error| ReadError::Rejected { view: self.plan().name.clone(), error };
        let inputs = rows.input_columns(self.inputs()).map_err(rejected)?;
        let Some(plan) = &self.on_demand else { return Ok(answer) };
        let now_us = rows.inputs.as_ref().and_then(|inputs| inputs.now_us);
        let mut groups: Vec<Option<GroupRows<'_>>> = answer.groups().map(|_| None).collect();
        let columns = plan.program.evaluate(rows.len(), |source| match source {
            Source::Stored(at) => {
                let column = answer.column_at(at);
                groups[column.group()].get_or_insert_with(|| GroupRows::new(&answer, column.group())).load(column)
            }
            Source::Input(at) => {
                plan.program.key(source).map_or_else(|| inputs[at].vector(), |key| rows.key_vector(key))
            }
            Source::Now => Vector::Int(vec![now_us.or_else(|| Some(self.inner.shared.clock.wall().0)); rows.len()]),
        });
        let mut columns = columns.map_err(|error| rejected(ErrorBody::new(ErrorCode::TooLarge, error.to_string())))?;
        // Otherwise `coalesce` would turn an outage into a plausible value.
        if !answer.is_complete() {
            for (values, column) in columns.iter_mut().zip(&plan.columns) {
                let used = &plan.groups[column.group - groups.len()];
                let is_unavailable = |row: &usize| combined_status(&answer, *row, used) == ValueStatus::Unavailable;
                (0..rows.len()).filter(is_unavailable).for_each(|row| values.set_null(row));
            }
        }
        answer.computed = Some(Box::new(Computed { plan: plan.clone(), columns }));
        Ok(answer)
    }

    fn on_demand_columns(&self) -> &[ColumnPlan] {
        self.on_demand.as_ref().map_or(&[], |plan| &plan.columns)
    }
}

/// The status of a row in a virtual group. A missing row is only a null to an expression.
#[inline(never)]
pub(crate) fn combined_status(answer: &ViewAnswer, row: usize, groups: &BTreeSet<usize>) -> ValueStatus {
    let occurs = |status: &ValueStatus| groups.iter().any(|group| answer.status(row, *group) == *status);
    [ValueStatus::Unavailable, ValueStatus::Stale, ValueStatus::Expired]
        .into_iter()
        .find(occurs)
        .unwrap_or(ValueStatus::Present)
}
