//! Describes a view for the fit of encoders, which derives a new version from it.

use serde_json::{Value as Json, json};
use stoa_client::plan::ViewPlan;
use stoa_protocol::DecodeError;
use stoa_protocol::catalog::{ViewDefinition, ViewEntity, ViewFeatureDefinition};
use stoa_protocol::encoders::PersonalFeatures;
use stoa_protocol::expression::{Output, Program, Source};
use stoa_protocol::on_demand::OnDemandFeature;

/// The parts of the definition have the fields of their Python classes. `personal` is null if the node is too old to say.
pub fn fit_source(
    view: &ViewDefinition,
    stored: &ViewPlan,
    program: Option<&Program>,
    personal: Option<PersonalFeatures>,
) -> Result<Json, DecodeError> {
    let on_demand = program.map(Program::definition).cloned().unwrap_or_default();
    let sources = |output: &Output| {
        let name_of = |source: &Source| match *source {
            Source::Stored(at) => Some(&stored.columns[at].name),
            key => Some(&program?.key(key)?.name),
        };
        (output.name.clone(), Json::from_iter(output.sources.iter().filter_map(name_of).cloned()))
    };
    Ok(json!({
        "description": view.description,
        "entities": Json::from_iter(view.entities.iter().map(entity)),
        "features": Json::from_iter(view.features.iter().map(stored_feature)),
        "on_demand": Json::from_iter(on_demand.expressions().map(on_demand_feature)),
        "tables": Json::from_iter(on_demand.tables()?.iter().map(|table| {
            (table.name(), Json::from_iter(table.values().iter().map(stoa_definitions::constant_as_json)))
        })),
        "fitted_on": on_demand.fitted_on().map(|fit| fit.training_set),
        "sources": Json::from_iter(program.into_iter().flat_map(Program::outputs).map(sources)),
        "personal": personal.map(|personal| personal.names),
    }))
}

fn entity(entity: &ViewEntity) -> Json {
    let keys = Json::from_iter(entity.keys.iter().map(|key| json!([key.key, key.given, key.link()])));
    json!({"entity": entity.entity, "as_": entity.role, "keys": keys})
}

fn stored_feature(of: &ViewFeatureDefinition) -> Json {
    json!({
        "group": format!("{}/{}@{}", of.project, of.group, of.version),
        "feature": of.feature,
        "of": of.of,
        "as_": of.renamed_to(),
        "hidden_": of.is_hidden().then_some(true),
    })
}

fn on_demand_feature(of: &OnDemandFeature) -> Json {
    json!({
        "name": of.plain_name(),
        "expression": of.expression,
        "description": Some(&of.description).filter(|text| !text.is_empty()),
        "hidden": of.is_hidden().then_some(true),
    })
}
