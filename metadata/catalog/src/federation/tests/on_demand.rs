//! On-demand features and links reach a member with their view.

use stoa_protocol::PartitionSetId;
use stoa_protocol::catalog::{Definition, KeyGiven, ViewDefinition, ViewEntity};
use stoa_protocol::federation::{Location, LocationDefinition, Steps};
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};
use stoa_protocol::versions::RANKING_VERSION;

use super::*;
use crate::test_support::{group, state, view};

#[test]
fn a_member_gets_the_expressions_and_follows_their_replacement() {
    let federation = |name: &str| Federation { name: name.into(), home: "home".into(), ..Federation::default() };
    let mut member = Catalog::default();
    member.federation = Some(federation("edge").into());
    let mut context = ApplyContext {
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
        home.assert_round_trip();
        home.catalog.federation = Some(federation("home").into());
        let location =
            LocationDefinition { project: "crm".into(), cluster: "home".into(), mirrors: vec!["edge".into()] };
        home.catalog.put_location(Location::from(location));

        let share = home.catalog.share("edge");
        let steps = Steps { federation: 0, revision: MapVersion(1), steps: member.steps_to(&share) };
        assert_eq!(
            member.sync(&Steps::from_bytes(&steps.to_bytes()).unwrap(), &Default::default(), &mut context),
            Ok(Vec::new())
        );
        assert_eq!(member.definition(&view.id()), Some(view));
        assert_eq!(member.steps_to(&share), []);
    }
}

#[test]
fn only_a_member_that_supports_links_gets_a_chained_view() {
    let federation = |name: &str| Federation { name: name.into(), home: "home".into(), ..Federation::default() };
    let plain = ViewDefinition { project: "crm".into(), ..view("age") };
    let mut chained = ViewDefinition { name: "chained".into(), ..plain.clone() };
    let keys = vec![KeyGiven::from_link("customer_id", "friend_id")];
    chained.entities.push(ViewEntity { role: Some("friend".into()), keys, entity: "customer".into() });
    chained.features.push(view("friend_id").features.remove(0).hidden());
    (chained.features[0].of, chained.features[1].of) = (Some("friend".into()), Some("customer".into()));
    let (mut home, views) = (state(), [plain, chained].map(Definition::View));
    home.apply([&[Definition::Group(group(&["age", "friend_id"]))][..], &views].concat()).unwrap();
    home.assert_round_trip();
    home.catalog.federation = Some(federation("home").into());
    let location = LocationDefinition { project: "crm".into(), cluster: "home".into(), mirrors: vec!["edge".into()] };
    home.catalog.put_location(Location::from(location));

    let (mut member, mut next_id) = (Catalog::default(), 100);
    member.federation = Some(federation("edge").into());
    for (cluster_version, expected) in [(RANKING_VERSION - 1, &views[..1]), (RANKING_VERSION, &views[..])] {
        let mut context =
            ApplyContext { cluster_version, sets: [("shared", PartitionSetId(1))].into(), next_id: &mut next_id };
        let share = home.catalog.share("edge").without_views(home.catalog.unsupported_views("edge", cluster_version));
        let steps = Steps { federation: 0, revision: MapVersion(1), steps: member.steps_to(&share) };
        assert_eq!(member.sync(&steps, &Default::default(), &mut context), Ok(Vec::new()));
        assert_eq!(Vec::from_iter(member.views().map(|known| known.to_definition())), expected);
    }
}
