//! The definition of a view's request inputs and on-demand features. [`crate::expression`] compiles and evaluates them.

use crate::model::catalog::Definition;
use crate::model::view::ViewDefinition;
use crate::values::types::FeatureType;
use crate::wire::tagged::Tag;

/// Maximum number of on-demand features in a view.
pub const ON_DEMAND_FEATURES_MAX: usize = 128;
/// Maximum number of request inputs of a view.
pub const INPUTS_MAX: usize = 64;
/// Maximum size of a `String` input value. One value can apply to every row of a read.
pub const INPUT_STRING_BYTES_MAX: usize = 4_096;

/// The field of a `View` response that holds the view's on-demand features, if it has any.
pub const ON_DEMAND: Tag<OnDemand> = Tag::new(1);

/// A value that the caller supplies with each read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestInput {
    /// Its name in expressions and requests.
    pub name: String,
    /// Its type.
    pub ty: FeatureType,
}
crate::wire_struct!(RequestInput { name, ty });

/// A feature that is computed when its view is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OnDemandFeature {
    /// Its name in the view.
    pub name: String,
    /// A SQL expression over the view's keys, stored features, inputs and earlier on-demand features.
    pub expression: String,
    /// A description for the catalog.
    pub description: String,
}
crate::wire_struct!(OnDemandFeature { name, expression, description });

/// The computed part of a view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnDemand {
    /// The request inputs.
    pub inputs: Vec<RequestInput>,
    /// The features. In a result they follow the stored features, in this order. A view with
    /// [encoders](crate::encoders) has other entries too, which [`Self::returned`] leaves out.
    pub features: Vec<OnDemandFeature>,
}
crate::wire_struct!(OnDemand { inputs: list, features: list });

/// A version of a feature view with on-demand features.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OnDemandView {
    /// Its name, entities and stored features.
    pub view: ViewDefinition,
    /// Its inputs and expressions.
    pub on_demand: OnDemand,
}
crate::wire_struct!(OnDemandView { view, on_demand });

impl Definition {
    /// The definition of a view, with or without on-demand features.
    pub fn of_view(view: ViewDefinition, on_demand: Option<OnDemand>) -> Self {
        match on_demand {
            Some(on_demand) => Self::OnDemandView(OnDemandView { view, on_demand }),
            None => Self::View(view),
        }
    }

    /// The name, entities and stored features, if it defines a view of either kind.
    pub fn view(&self) -> Option<&ViewDefinition> {
        match self {
            Self::View(view) | Self::OnDemandView(OnDemandView { view, .. }) => Some(view),
            _ => None,
        }
    }

    /// The on-demand features, if it defines a view that has any.
    pub fn on_demand(&self) -> Option<&OnDemand> {
        if let Self::OnDemandView(view) = self { Some(&view.on_demand) } else { None }
    }
}
