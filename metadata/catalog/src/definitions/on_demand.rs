//! Views with on-demand features: validation and encoding.
//!
//! Expressions can only use keys and stored features of their own view, so the view's grants and permissions cover
//! them.

use stoa_protocol::catalog::Definition;
use stoa_protocol::expression::Program;
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};
use stoa_protocol::requirements::version_of;
use stoa_protocol::versions::RANKING_VERSION;
use stoa_protocol::{DecodeError, ErrorBody, FeatureView, Reader, Wire};

use crate::error::bad_request;
use crate::state::{Catalog, KnownView};

/// Starts the encoding of a view with on-demand features. Other views start with the length of their project's name.
const ON_DEMAND_MARKER: u32 = u32::MAX;

impl KnownView {
    /// The complete definition, as it was submitted.
    pub fn to_definition(&self) -> Definition {
        Definition::of_view(self.definition.clone(), self.on_demand.clone())
    }
}

impl Wire for KnownView {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(on_demand) = &self.on_demand {
            ON_DEMAND_MARKER.put(out);
            on_demand.put(out);
        }
        self.definition.put(out);
        self.view.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let is_marked = u32::get(&mut input.clone())? == ON_DEMAND_MARKER;
        let on_demand = if is_marked { Some(<(u32, OnDemand)>::get(input)?.1) } else { None };
        Ok(Self { definition: Wire::get(input)?, view: Wire::get(input)?, on_demand })
    }
}

impl Catalog {
    /// The on-demand features of a view, if it has any.
    pub fn on_demand(&self, view: &FeatureView) -> Option<&OnDemand> {
        self.view(view.id)?.on_demand.as_ref()
    }

    /// Adds a view if its on-demand features, links and hidden features are valid.
    pub(crate) fn put_checked_view(&mut self, known: KnownView) -> Result<(), ErrorBody> {
        let program = known.on_demand.as_ref().map(|on_demand| self.compile(&known.view, on_demand)).transpose()?;
        // Older nodes and clients would mistake the view for one that they support.
        if program.as_ref().is_some_and(Program::tests_array_for_null)
            && version_of(&known.to_definition()) < RANKING_VERSION
        {
            let name = known.view.full_name();
            return bad_request(format!(
                "view {name}: to test an Array `a` for null in this view, write len(a) IS NULL"
            ));
        }
        self.check_lookups(&known, program.as_ref())?;
        self.put_view(known);
        Ok(())
    }

    /// The compiled on-demand features of a view, if it has any.
    pub(crate) fn program(&self, view: &FeatureView) -> Option<Program> {
        self.compile(view, self.on_demand(view)?).ok()
    }

    fn compile(&self, view: &FeatureView, on_demand: &OnDemand) -> Result<Program, ErrorBody> {
        let name = view.full_name();
        let stored = view.features.iter().map_while(|of| {
            let feature = self.group(of.group)?.group.features.get(usize::from(of.feature))?;
            Some((of.name.as_str(), feature.ty))
        });
        let program = Program::compile_with_keys(on_demand, stored, &view.keys)
            .or_else(|error| bad_request(format!("view {name}: {error}")))?;
        // Keys, inputs and features are columns of one table in a training set.
        let inputs = on_demand.inputs.iter().map(|input| input.name.as_str());
        let mut names = inputs.chain(on_demand.expressions().map(OnDemandFeature::plain_name));
        match names.find(|name| view.keys.iter().any(|key| key.name == *name)) {
            Some(key) => {
                bad_request(format!("view {name}: {key} is a key column; rename the input or on-demand feature"))
            }
            None => Ok(program),
        }
    }
}
