//! Computes a view's on-demand features once the responses of all partitions have arrived.
//!
//! An answer reports status, event time and age per feature group. On-demand features that depend on the same feature
//! groups therefore share a virtual group, which follows the stored groups and combines their values.

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::expression::{Cost, EvaluationError, OutputColumn, Program, Source, Vector};
use stoa_protocol::interrupt::Interrupt;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::on_demand::{OnDemand, RequestInput};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::read::answer::{ValueStatus, ViewAnswer};
use crate::read::group_rows::GroupRows;
use crate::read::inputs::InputColumn;
use crate::read::plan::{ColumnPlan, ViewPlan};
use crate::read::rows::Rows;
use crate::read::view::{ReadOptions, View};
use crate::{Client, ReadError};

/// The name of every virtual group in [`ViewAnswer::groups`].
pub const ON_DEMAND_GROUP: &str = "on_demand";

/// The on-demand features of an open view.
pub(crate) struct OnDemandPlan {
    program: Program,
    uses_now: bool,
    /// Their `place` is their index in this list.
    pub columns: Vec<ColumnPlan>,
    /// The stored groups that each virtual group depends on.
    pub groups: Vec<BTreeSet<usize>>,
}

/// The on-demand features of an answer.
pub(crate) struct Computed {
    pub plan: Arc<OnDemandPlan>,
    pub columns: Vec<OutputColumn>,
    pub now_us: Option<i64>,
}

/// The stored features of a read, before its on-demand features are computed. With it, a server can estimate the
/// computation, charge it and run it on another thread. Its methods take the rows that were read.
pub struct StoredAnswer(ViewAnswer);

/// What the on-demand features of a read need besides its keys and stored features.
pub(crate) struct Pending {
    plan: Arc<OnDemandPlan>,
    inputs: Vec<InputColumn>,
    now_us: Option<i64>,
    /// The plan without the hidden columns, if there are any.
    visible: Option<Arc<ViewPlan>>,
}

impl StoredAnswer {
    /// The values that were fetched. They can include hidden features, which the reader must not see.
    pub fn stored(&self) -> &ViewAnswer {
        &self.0
    }

    /// An upper estimate for [`Self::evaluate`]. It is zero without on-demand features.
    pub fn cost(&self, rows: &Rows) -> Cost {
        self.0
            .pending
            .as_ref()
            .map_or_else(Cost::default, |of| of.plan.program.cost(rows.len(), of.loader(&self.0, rows)))
    }

    /// Computes the on-demand features, and returns what [`View::get`] would.
    ///
    /// # Errors
    /// [`ReadError::Rejected`] with `TooLarge` if the strings are too large, or with `DeadlineExceeded` soon after the
    /// interrupt is set.
    pub fn evaluate(mut self, rows: &Rows, interrupt: &Interrupt) -> Result<ViewAnswer, ReadError> {
        if let Some(pending) = self.0.pending.take() {
            pending.evaluate(&mut self.0, rows, &|| interrupt.is_set())?;
        }
        Ok(self.0)
    }
}

impl Pending {
    /// Adds the on-demand features to an answer that has the stored ones, and removes its hidden features.
    #[inline(never)]
    pub fn evaluate(
        self,
        answer: &mut ViewAnswer,
        rows: &Rows,
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<(), ReadError> {
        let columns = self.plan.program.evaluate_until(rows.len(), self.loader(answer, rows), is_interrupted);
        let mut columns = columns.map_err(|error| {
            let code =
                if error == EvaluationError::Interrupted { ErrorCode::DeadlineExceeded } else { ErrorCode::TooLarge };
            ReadError::Rejected { view: answer.plan.name.clone(), error: ErrorBody::new(code, error.to_string()) }
        })?;
        // Otherwise `coalesce` would turn an outage into a plausible value.
        if !answer.is_complete() {
            for (values, column) in columns.iter_mut().zip(&self.plan.columns) {
                let used = &self.plan.groups[column.group - answer.stored_groups()];
                let is_unavailable = |row: &usize| combined_status(answer, *row, used) == ValueStatus::Unavailable;
                (0..rows.len()).filter(is_unavailable).for_each(|row| values.set_null(row));
            }
        }
        answer.computed = Some(Box::new(Computed { plan: self.plan, columns, now_us: self.now_us }));
        if let Some(visible) = self.visible {
            answer.plan = visible;
        }
        Ok(())
    }

    fn loader<'a>(&'a self, answer: &'a ViewAnswer, rows: &'a Rows) -> impl FnMut(Source) -> Vector<'a> {
        let mut groups: Vec<Option<GroupRows<'_>>> = answer.groups().map(|_| None).collect();
        move |source| match source {
            Source::Stored(at) => {
                let column = answer.column_at(at);
                groups[column.group()].get_or_insert_with(|| GroupRows::new(answer, column.group())).load(column)
            }
            Source::Input(at) => {
                self.plan.program.key(source).map_or_else(|| self.inputs[at].vector(), |key| rows.key_vector(key))
            }
            Source::Now => Vector::Int(vec![self.now_us; rows.len()]),
        }
    }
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
        let uses_now = program.outputs().iter().any(|output| output.sources.contains(&Source::Now));
        Ok(Self { program, uses_now, columns, groups })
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

    /// As [`View::get`], but leaves the on-demand features to the caller.
    ///
    /// # Errors
    /// As for [`View::get`].
    #[doc(hidden)]
    pub async fn get_stored(&self, rows: &Rows, options: &ReadOptions) -> Result<StoredAnswer, ReadError> {
        self.fetch(rows, options).await.map(StoredAnswer)
    }

    /// Validates the inputs. Returns `None` if there are no on-demand features.
    #[inline(never)]
    pub(crate) fn prepare(&self, rows: &Rows) -> Result<Option<Box<Pending>>, ReadError> {
        let rejected = |error| ReadError::Rejected { view: self.plan().name.clone(), error };
        let inputs = rows.input_columns(self.inputs()).map_err(rejected)?;
        let Some(plan) = self.on_demand.clone() else { return Ok(None) };
        let now_us = rows.inputs.as_ref().and_then(|inputs| inputs.now_us);
        let now_us = now_us.or_else(|| plan.uses_now.then(|| self.inner.shared.clock.wall().0));
        Ok(Some(Box::new(Pending { plan, inputs, now_us, visible: self.visible.clone() })))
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
