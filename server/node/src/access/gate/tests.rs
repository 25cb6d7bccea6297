use std::sync::atomic::{AtomicI64, Ordering};

use stoa_catalog::ApplyContext;
use stoa_definitions::parse_definitions;
use stoa_env::{BootTime, WallTime};
use stoa_protocol::access::{KeysRequest, Role};
use stoa_protocol::federation::{ClusterInfo, Contact, FederationCommand, LocationDefinition, Membership};
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::encode_request;
use stoa_protocol::read::{Projection, ReadBody, ReadLevel, ReadRequest};
use stoa_protocol::versions::{CATALOG_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ClusterId, FeatureGroupId, MapVersion, PartitionSetId, ViewId};
use stoa_raft::metadata::ClusterMetadata;

use super::*;

const CATALOG: &str = "
{kind: project, name: crm, access: {readers: [analyst], audit_reads: 0.25}}

---
{kind: project, name: shop, access: {readers: [ranker]}}

---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}

---
{kind: feature_group, project: crm, name: profile, version: 1, entity: customer, event_time: none,
 features: [{name: age, type: Int32}, {name: size, type: Int32}, {name: income, type: Int32}]}

---
{kind: grant, project: crm, group: profile@1, features: [age, size], to: shop}

---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [customer], features: [{group: crm/profile@1, feature: age}]}

";
const AGE: u16 = 0;
const SIZE: u16 = 1;
const INCOME: u16 = 2;

/// A wall clock that the test sets, in seconds.
#[derive(Default)]
struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn boot(&self) -> BootTime {
        BootTime(0)
    }
    fn wall(&self) -> WallTime {
        WallTime(self.0.load(Ordering::Relaxed) * 1_000_000)
    }
}

struct Fixture {
    gate: Gate,
    state: ClusterMetadata,
    clock: Arc<ManualClock>,
}

impl Fixture {
    fn new() -> Self {
        let clock = Arc::<ManualClock>::default();
        let mut fixture =
            Self { gate: Gate::new(NodeId(1), clock.clone()), state: ClusterMetadata::new(ClusterId(1)), clock };
        fixture.define(CATALOG);
        fixture
    }

    fn define(&mut self, text: &str) {
        let ClusterMetadata { catalog, next_id, .. } = &mut self.state;
        let mut around =
            ApplyContext { cluster_version: CATALOG_VERSION, sets: [("shared", PartitionSetId(1))].into(), next_id };
        catalog.define(&parse_definitions("catalog.yaml", text).unwrap(), &mut around).unwrap();
        self.state.raise_version();
    }

    fn by_view(&self) -> Caller {
        Caller::default().by_view(self.state.catalog.views().next().unwrap().view.id)
    }

    fn read(&self, from: &str, caller: &Caller, feature: u16) -> Result<Admitted, ErrorCode> {
        self.read_of(self.state.catalog.groups().next().unwrap().group.id, from, caller, feature)
    }

    fn read_of(&self, group: FeatureGroupId, from: &str, caller: &Caller, feature: u16) -> Result<Admitted, ErrorCode> {
        let projections = vec![Projection { group, schema_version: 1, features: vec![feature] }];
        let request = ReadRequest { level: ReadLevel::default(), projections, keys: KeyBlock::new(), sections: vec![] };
        let body = encode_request(caller, &request);
        let from = PeerIdentity::Client(from.into());
        self.gate.admit(&from, &ReadBody::decode(&body).unwrap(), &self.state).map_err(|error| error.code)
    }
}

#[test]
fn a_view_limits_the_project_and_features_and_otherwise_feature_permissions_decide() {
    let fixture = Fixture::new();
    let (view, none, dropped) = (fixture.by_view(), Caller::default(), Caller::default().by_view(ViewId(999)));
    let table = [
        ("ranker", &view, [true, false, false]),
        ("ranker", &none, [true, true, false]),
        ("ranker", &dropped, [true, true, false]),
        ("analyst", &view, [false; 3]),
        ("analyst", &none, [true; 3]),
        ("stranger", &view, [false; 3]),
        ("stranger", &dropped, [false; 3]),
    ];
    // The second round is served from the cache.
    for (who, caller, wanted) in table.iter().chain(&table) {
        assert_eq!([AGE, SIZE, INCOME].map(|at| fixture.read(who, caller, at).is_ok()), *wanted, "{who}, {caller:?}");
    }
}

#[test]
fn an_unlisted_node_of_home_reads_only_while_a_lookup_confirms_it() {
    let mut fixture = Fixture::new();
    let info = |name: &str, id, addresses| {
        let contact = Contact { addresses, authorities: Vec::new() };
        ClusterInfo { name: name.into(), id: ClusterId(id), seeds: Vec::new(), contact }
    };
    let location =
        |project: &str| LocationDefinition { project: project.into(), cluster: "ranking".into(), mirrors: Vec::new() };
    let join = FederationCommand::Join(Membership {
        federation: 7,
        home: info("home", 2, vec!["nodes=1-3".into()]),
        member: info("ranking", 1, Vec::new()),
        revision: MapVersion(1),
        locations: vec![location("crm"), location("shop")],
    });
    let ClusterMetadata { catalog, next_id, .. } = &mut fixture.state;
    let mut around = ApplyContext { cluster_version: RECOVERY_VERSION, sets: Default::default(), next_id };
    catalog.federate(&join, &Default::default(), &mut around).unwrap();
    let read = |node| {
        let PeerIdentity::Client(from) = PeerIdentity::of_remote_node(2, node) else { unreachable!() };
        fixture.read(&from, &Caller { project: String::new(), principal: "analyst".into() }, AGE).err()
    };
    let refused = Some(ErrorCode::NotReady);
    assert_eq!([3, 4, 5].map(read), [None, refused, refused]);

    fixture.gate.node_lookups.record(ClusterId(2), BootTime(0), [NodeId(4)].into());
    assert_eq!([3, 4, 5].map(read), [None, None, refused]);

    fixture.gate.node_lookups.record(ClusterId(2), BootTime(0), Default::default());
    fixture.clock.0.store(1, Ordering::Relaxed);
    assert_eq!(read(4), refused, "the cached authorization has expired");
}

#[test]
fn an_unknown_group_is_retryable_and_a_dropped_one_is_not() {
    let mut fixture = Fixture::new();
    let group = FeatureGroupId(fixture.state.next_id);
    for wanted in [ErrorCode::SchemaNotReady, ErrorCode::NotFound] {
        assert_eq!(fixture.read_of(group, "analyst", &Caller::default(), AGE).unwrap_err(), wanted);
        fixture.state.next_id += 1;
    }
}

#[test]
fn a_dropped_view_is_refused_only_to_callers_that_ask_for_it() {
    let mut fixture = Fixture::new();
    let id = fixture.state.next_id;
    let [detached, bound] = ["#", "#+"].map(|mark| Caller { project: format!("{mark}{id}"), ..Caller::default() });
    assert_eq!(bound.behalf(), detached.behalf(), "earlier releases take both for the same view");
    fixture.read("analyst", &bound, AGE).expect("the view may be newer than this catalog");
    fixture.state.next_id += 1;
    fixture.state.map.version.0 += 1;
    assert_eq!(fixture.read("analyst", &bound, AGE).unwrap_err(), ErrorCode::NotFound);
    fixture.read("analyst", &detached, AGE).unwrap();
}

#[test]
fn a_change_stream_over_its_quota_does_not_throttle_reads() {
    let mut fixture = Fixture::new();
    fixture.define("{kind: project, name: shop, access: {readers: [ranker]}, quota: {rows_per_s: 10}}");
    let request =
        ReadRequest { level: ReadLevel::default(), projections: vec![], keys: KeyBlock::new(), sections: vec![] };
    let (from, body) = (PeerIdentity::Client("ranker".into()), encode_request(&fixture.by_view(), &request));
    let stream = || fixture.gate.admit_rows(&from, &ReadBody::decode(&body).unwrap(), &fixture.state, 4_000);
    stream().unwrap();
    assert_eq!(stream().unwrap_err().code, ErrorCode::QuotaExceeded);
    fixture.read("ranker", &fixture.by_view(), AGE).unwrap();
}

#[test]
fn a_cached_authorization_ends_when_the_permission_is_revoked() {
    let mut fixture = Fixture::new();
    fixture.read("ranker", &fixture.by_view(), AGE).unwrap();
    fixture.define("{kind: project, name: shop, access: {readers: [other]}}");
    assert_eq!(fixture.read("ranker", &fixture.by_view(), AGE).unwrap_err(), ErrorCode::Forbidden);
}

#[test]
fn a_cached_authorization_ends_when_its_api_key_expires() {
    let mut fixture = Fixture::new();
    let caller = Caller { principal: "stoa_aaaaaaaaaaaa_secret".into(), ..fixture.by_view() };
    let key = ApiKey {
        prefix: "aaaaaaaaaaaa".into(),
        name: "model".into(),
        project: "shop".into(),
        role: Role::Reader,
        hash: digest(&SHA256, caller.principal.as_bytes()).as_ref().to_vec(),
        expires_us: Some(5_000_000),
    };
    fixture.state.catalog.change_keys(&KeysRequest::Add(key), fixture.state.cluster_version).unwrap();
    fixture.read("stranger", &caller, AGE).unwrap();
    fixture.clock.0.store(5, Ordering::Relaxed);
    assert_eq!(fixture.read("stranger", &caller, AGE).unwrap_err(), ErrorCode::Forbidden);
}

#[test]
fn a_read_counts_for_the_project_of_its_view_whatever_the_caller_names() {
    let mut fixture = Fixture::new();
    fixture.define("{kind: project, name: shop, access: {readers: ['*']}, quota: {at_once: 1}}");
    let caller = Caller { project: format!("crm{}", fixture.by_view().project), ..Caller::default() };
    let first = fixture.read("analyst", &caller, AGE).unwrap();
    assert_eq!(fixture.read("analyst", &caller, AGE).unwrap_err(), ErrorCode::QuotaExceeded);
    first.answered(0);
    fixture.read("analyst", &caller, AGE).unwrap();
}

#[test]
fn alternating_readers_are_each_audited_at_the_configured_rate() {
    let mut fixture = Fixture::new();
    let mut records = Vec::new();
    for (who, caller) in [("ranker", fixture.by_view()), ("analyst", Caller::default())].iter().cycle().take(16) {
        fixture.state.raise_version();
        let admitted = fixture.read(who, caller, AGE).unwrap();
        records.extend(admitted.record().map(|(who, record)| format!("{who} {}", record["view"])));
    }
    assert_eq!(records, ["ranker \"shop/rank@1\"", "analyst null"].repeat(2));
}

#[test]
fn a_preview_is_authorized_and_audited_but_is_not_a_reader() {
    let fixture = Fixture::new();
    let (mut hints, mut encoded) = (stoa_protocol::read_hints::ReadHints::default(), Vec::new());
    hints.is_preview = true;
    let view = fixture.state.catalog.views().next().unwrap().view.id;
    hints.put_caller(&Caller::default(), "#", &view.0.to_string(), &mut encoded);
    let preview = Caller::from_bytes(&encoded).unwrap();
    assert_eq!(fixture.read("ranker", &preview, INCOME).unwrap_err(), ErrorCode::Forbidden);
    assert!(fixture.read("ranker", &preview, AGE).unwrap().record().is_some());
    assert!(fixture.gate.readers.idle_by_view(BootTime(0)).is_empty());

    fixture.read("ranker", &fixture.by_view(), AGE).unwrap();
    assert_eq!(fixture.gate.readers.idle_by_view(BootTime(5_000)), [("shop/rank@1".to_owned(), 5)].into());
}

#[test]
fn a_cached_authorization_ends_with_its_token_or_signing_key() {
    use tokens::tests::{issuer, token};
    let mut fixture = Fixture::new();
    fixture.define("{kind: project, name: shop, access: {readers: ['group:ranking']}}");
    let caller = Caller { principal: format!("{TOKEN_MARK}{}", token("ES256")), ..fixture.by_view() };
    let read_at = |second| {
        fixture.clock.0.store(second, Ordering::Relaxed);
        fixture.read("stranger", &caller, AGE).map(drop)
    };
    assert_eq!(read_at(2_000), Err(ErrorCode::Forbidden), "no issuer is believed");
    fixture.gate.trust(Err("its server is down".into()));
    assert_eq!(read_at(2_000), Err(ErrorCode::NotReady));
    fixture.gate.trust(Ok(issuer("keys")));
    assert_eq!([2_000, 5_000_000_000, 2_000].map(read_at), [Ok(()), Err(ErrorCode::Forbidden), Ok(())]);
    assert!(!fixture.gate.take_lacks_key());
    fixture.gate.trust(Ok(issuer("next keys")));
    assert_eq!((read_at(2_000), fixture.gate.take_lacks_key()), (Err(ErrorCode::Forbidden), true));
}
