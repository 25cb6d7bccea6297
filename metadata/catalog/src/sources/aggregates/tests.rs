use stoa_protocol::about::{About, AboutFeature, Subject};
use stoa_protocol::access::Access;
use stoa_protocol::aggregate::{Aggregate, Function, WINDOW_US_MIN, state_feature};
use stoa_protocol::catalog::{Definition, GrantDefinition, GroupDefinition};
use stoa_protocol::federation::{FederationCommand, Location, LocationDefinition, Steps};
use stoa_protocol::versions::AGGREGATES_VERSION;
use stoa_protocol::{Feature, FeatureType, MapVersion, OnExpired, PartitionSetId, Ttl};

use super::*;
use crate::access::permissions::Principal;
use crate::context::ApplyContext;
use crate::state::{Federation, subject_of};
use crate::test_support::{group, state};

/// `age`, then counts of all events, of ages and of adults.
fn counts() -> Definition {
    let all = Aggregate::new(Function::Count, None, WINDOW_US_MIN);
    let aggregates =
        [all.clone(), Aggregate { of: Some(0), ..all.clone() }, Aggregate { filter: Some("age > 17".into()), ..all }];
    let mut features =
        Vec::from(["age", "events", "ages", "adults"].map(|name| Feature::new(name, FeatureType::Int64)));
    features.push(state_feature(&aggregates));
    let ttl = Some(Ttl { after_us: 2 * WINDOW_US_MIN, on_expired: OnExpired::Expire });
    Definition::Group(GroupDefinition { features, ttl, ..group(&[]) })
}

fn catalog() -> (Catalog, FeatureGroup) {
    let mut state = state();
    state.apply(vec![counts()]).unwrap();
    (state.catalog.clone(), state.catalog.find_group("crm", "profile", 1).unwrap().clone())
}

#[test]
fn aggregates_need_their_cluster_version() {
    assert_eq!(crate::version_of(&counts()), AGGREGATES_VERSION);
}

#[test]
fn an_aggregate_that_uses_a_personal_feature_is_personal() {
    let (mut catalog, group) = catalog();
    let access = Some(Access { readers: vec!["bert".into()], ..Access::default() });
    catalog.put_about(About { access, ..About::nothing(Subject::Project("crm".into())) });
    catalog.put_about(About { features: vec![AboutFeature::personal("age")], ..About::nothing(subject_of(&group)) });
    let may_read =
        [0, 1, 2, 3].map(|at| catalog.may_read(&Principal::Certificate("bert".into()), group.id, &[at]).is_ok());
    assert_eq!(may_read, [false, true, false, false]);
}

#[test]
fn a_stopped_source_can_be_rewound_as_far_as_its_start() {
    let (catalog, group) = catalog();
    let (Subject::Group(name), start) = (subject_of(&group), StartPosition::Time(5)) else { unreachable!() };
    let definition = SourceDefinition { start, ..SourceDefinition::new("s", "t", RecordFormat::Json, name) };
    let mut source =
        KnownSource { definition, group: group.id, epoch: 1, start, paused: false, stopped: Some("lost".into()) };
    let rewinds = [start, StartPosition::Time(4), StartPosition::Earliest];
    assert_eq!(rewinds.map(|to| catalog.resolve_rewind(&source, to).ok()), [Some(start), None, Some(start)]);

    source.definition.start = StartPosition::Latest;
    assert_eq!(catalog.resolve_rewind(&source, StartPosition::Earliest).ok(), None);
}

#[test]
fn a_member_can_have_aggregates_but_older_clusters_cannot_mirror_them() {
    let federation =
        |name: &str| Some(Federation { name: name.into(), home: "home".into(), ..Federation::default() }.into());
    let (mut before, mut member) = (catalog().0, Catalog::default());
    (before.federation, member.federation) = (federation("home"), federation("edge"));
    let (mut home, location) = (before.clone(), LocationDefinition::new("crm", "edge"));
    home.put_location(Location::from(location.clone()));
    assert_eq!(home.check_edit(&before, MapVersion(1), 13), Ok(()));

    let steps = Steps { federation: 0, revision: MapVersion(1), steps: member.steps_to(&home.share("edge")) };
    let mut context = ApplyContext {
        cluster_version: AGGREGATES_VERSION,
        sets: [("shared", PartitionSetId(1))].into(),
        next_id: &mut 100,
    };
    member.federate(&FederationCommand::Sync(steps), &Default::default(), &mut context).unwrap();
    assert_eq!(member.definition(&counts().id()), Some(counts()));

    let (mut mirrored, mut granted) = (home.clone(), home.clone());
    mirrored.put_location(Location::from(LocationDefinition { mirrors: vec!["home".into()], ..location }));
    granted.put_grant(GrantDefinition {
        project: "crm".into(),
        group: "profile".into(),
        version: 1,
        features: vec!["age".into()],
        to: "shop".into(),
    });
    for mut changed in [mirrored, granted] {
        assert_eq!(changed.check_edit(&home, MapVersion(2), 13), Ok(()));
        assert!(changed.check_aggregates_unmirrored().unwrap_err().message.contains("home cannot mirror it"));
    }
}
