//! On-demand features reach a member with their view.

use stoa_protocol::PartitionSetId;
use stoa_protocol::catalog::{Definition, ViewDefinition};
use stoa_protocol::federation::{Location, LocationDefinition, Steps};
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};

use super::*;
use crate::shop::{group, state, view};

#[test]
fn a_member_gets_the_expressions_and_follows_their_replacement() {
    let federation = |name: &str| Federation { name: name.into(), home: "home".into(), ..Federation::default() };
    let mut member = Catalog::default();
    member.federation = Some(federation("edge").into());
    let mut around = Around {
        cluster_version: state().cluster_version,
        sets: [("shared", PartitionSetId(1))].into(),
        next_id: &mut 100,
    };
    for expression in ["age + 1", "age + 2"] {
        let feature =
            OnDemandFeature { name: "older".into(), expression: expression.into(), description: String::new() };
        let on_demand = OnDemand { inputs: Vec::new(), features: vec![feature] };
        let view = Definition::of_view(ViewDefinition { project: "crm".into(), ..view("age") }, Some(on_demand));
        let mut home = state();
        home.apply(vec![Definition::Group(group(&["age"])), view.clone()]).unwrap();
        home.check_bytes();
        home.catalog.federation = Some(federation("home").into());
        let location =
            LocationDefinition { project: "crm".into(), cluster: "home".into(), mirrors: vec!["edge".into()] };
        home.catalog.put_location(Location::from(location));

        let share = home.catalog.share("edge");
        let steps = Steps { federation: 0, revision: MapVersion(1), steps: member.steps_to(&share) };
        assert_eq!(
            member.sync(&Steps::from_bytes(&steps.to_bytes()).unwrap(), &Default::default(), &mut around),
            Ok(Vec::new())
        );
        assert_eq!(member.definition(&view.id()), Some(view));
        assert_eq!(member.steps_to(&share), []);
    }
}
