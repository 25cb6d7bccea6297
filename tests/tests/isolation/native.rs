//! The most expensive requests of each kind in the tables of operations. A new kind needs a case or a reason for none.

use anyhow::Context;
use stoa::definitions::parse_definitions;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::access::KeysRequest;
use stoa_protocol::added_operations::{self as added, AddedKind, AddedOperation, AnyKind};
use stoa_protocol::backup::ExportRequest;
use stoa_protocol::change::{ChangeRequest, DefinitionsRequest};
use stoa_protocol::change_stream::{CHANGES_WAIT_MS_MAX, ChangesRequest};
use stoa_protocol::checks::{Check, CheckResult, CheckResults};
use stoa_protocol::erasure::{
    CHANGE_KEYS_MAX, Erasure, ErasureChange, ErasurePlanRequest, ErasureScope, KeyHash, ListId, ListPageRequest,
    PurgeRequest, PurgeRows, Salt,
};
use stoa_protocol::erasure_status::ErasureQuery;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::key_status::KeyStatusRequest;
use stoa_protocol::limits::{
    BATCH_ROWS_MAX, FRAME_BYTES_MAX, GROUP_FEATURES_MAX, KEY_BYTES_MAX, READ_ROWS_MAX, READ_SUB_REQUESTS_MAX,
    VALUE_BYTES_MAX,
};
use stoa_protocol::listing::ListRequest;
use stoa_protocol::message::*;
use stoa_protocol::operations::{CLIENT_VERSION, Operation, Permission, of};
use stoa_protocol::read::{MULTI_PARTITION, Projection, ReadLevel, ReadRequest, SubRequest};
use stoa_protocol::repartition::NewestSessionsRequest;
use stoa_protocol::review::{ReviewRequest, ReviewedChange};
use stoa_protocol::row_count::CountRequest;
use stoa_protocol::sample::{SAMPLE_FEATURES_MAX, SAMPLE_ROWS_MAX, SampleRequest};
use stoa_protocol::scan::{BOOKMARKS_MAX, Bookmark, HashRange, ScanRequest};
use stoa_protocol::search::{FOUND_MAX, LineageRequest, SEARCH_TEXT_BYTES_MAX, SearchRequest};
use stoa_protocol::source_status::SourcesRequest;
use stoa_protocol::statistics::{ExamplesRequest, StatisticsRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::training::{PROFILE_BYTES_MAX, TrainingChange, TrainingSet, TrainingSetsRequest};
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{FeatureGroup, LogIndex, PartitionId, Wire};
use stoa_tests::items::{FIRST_EVENT_US, key};

use super::lab::{DOCUMENTS_MAX, Lab, STORED_KEYS, full_name, small_views, wide_group, yaml};
use super::scenario::Case;
use super::sender::Request;

/// The room for a list in a frame.
const LIST_BYTES: usize = FRAME_BYTES_MAX - 4_096;
const SALT: Salt = Salt { bits: 7 };

type Cases = for<'a> fn(&'a Lab) -> Vec<Case<'a>>;

enum Coverage {
    Cases(Cases),
    /// A request whose cost depends only on what is stored.
    Fixed(fn(&Lab) -> Request),
    /// The reason why it is not sent.
    Excused(#[expect(dead_code, reason = "it is for the reader")] &'static str),
}

const ONE_OBJECT: Coverage = Coverage::Excused("it changes one small object, and its request has no long list");
const FEDERATION: Coverage = Coverage::Excused("it is refused outside a federation");
const SAME_HANDLER: Coverage = Coverage::Excused("it has the handler of another kind that is sent");

#[test]
fn every_operation_has_an_expensive_request_or_a_reason_for_none() {
    let missing = Vec::from_iter(kinds().filter(|kind| coverage(*kind).is_none()));
    assert!(missing.is_empty(), "add {missing:?} to `coverage` in {}", file!());
}

pub fn cases(lab: &Lab) -> anyhow::Result<Vec<Case<'_>>> {
    let mut all = Vec::new();
    for kind in kinds() {
        match coverage(kind).with_context(|| format!("{kind:?} has no case"))? {
            Coverage::Cases(cases) => all.extend(cases(lab)),
            Coverage::Fixed(request) => all.push(Case::fixed(request(lab))),
            Coverage::Excused(_) => {}
        }
    }
    Ok(all)
}

/// A request on the data path.
pub fn data<O: Operation>(request: O::Request) -> Request {
    Request::Native(O::KIND.into(), request.to_bytes().into())
}

pub fn control<O: Operation>(request: O::Request) -> Request {
    tagged(O::KIND.into(), request)
}

/// Adds keys without rows to the project's erasure list.
pub fn erase(lab: &Lab, keys: usize) -> Request {
    let erasure = Erasure { erased_us: FIRST_EVENT_US, until_us: FIRST_EVENT_US, lifted: false };
    let erased = (0..keys).map(|at| (SALT.hash([&at.to_le_bytes()[..]]), erasure)).collect();
    control::<of::Erase>(ErasureChange { list: ListId { salt: SALT, scope: scope(lab) }, erased, lifted: Vec::new() })
}

fn kinds() -> impl Iterator<Item = AnyKind> {
    Kind::ALL.iter().copied().map(AnyKind::Base).chain(AddedKind::ALL.iter().copied().map(AnyKind::Added))
}

fn coverage(kind: AnyKind) -> Option<Coverage> {
    match kind {
        _ if matches!(kind.permission(), Permission::BeNode | Permission::Operate) => {
            Some(Coverage::Excused("no project may send it"))
        }
        AnyKind::Base(kind) => base_coverage(kind),
        AnyKind::Added(kind) => added_coverage(kind),
    }
}

fn base_coverage(kind: Kind) -> Option<Coverage> {
    use Coverage::{Cases, Excused, Fixed};
    Some(match kind {
        Kind::Write => Cases(writes),
        Kind::Read => Cases(reads),
        Kind::Changes => Cases(changes),
        Kind::Scan => Cases(scans),
        Kind::Plan => Cases(plans),
        Kind::Change => Cases(|lab| {
            let change = |count| Ok(control::<of::Change>(define(&small_views("applied", count))?));
            vec![
                Case::sized("Change of many views", 500, change),
                Case::sized("Change of a wide group", 1, |_| {
                    Ok(control::<of::Change>(define(&[wide_group(lab.seed, "added", GROUP_FEATURES_MAX)])?))
                }),
            ]
        }),
        Kind::Apply => Cases(|lab| {
            vec![Case::sized("Apply of a wide group", 1, |_| {
                let definitions = define(&[wide_group(lab.seed, "wide", GROUP_FEATURES_MAX)])?.definitions;
                Ok(control::<of::Apply>(ApplyRequest { definitions }))
            })]
        }),
        Kind::Definitions => Cases(|_| {
            let request = |only| control::<of::Definitions>(DefinitionsRequest { only, after: None });
            let many = Case::sized("Definitions of many names", LIST_BYTES / 7, move |count| Ok(request(ids(count))));
            vec![Case::fixed(request(Vec::new())), many]
        }),
        Kind::Search => Cases(|_| {
            let search = |request| control::<of::Search>(SearchRequest { limit: FOUND_MAX, ..request });
            // Words without a match are compared with every word of the catalog.
            let text = Vec::from_iter((0..15).map(|at| format!("0123456789abcde{at:x}"))).join(" ");
            let by_owner = move |bytes: usize| {
                Ok(search(SearchRequest { owner: Some("É".repeat(bytes / 2)), ..Default::default() }))
            };
            vec![
                Case::fixed(search(SearchRequest { text, ..Default::default() })),
                Case::sized("Search by owner", SEARCH_TEXT_BYTES_MAX, by_owner),
            ]
        }),
        Kind::Sample => Cases(|lab| {
            let sample = move |group: &FeatureGroup, count| {
                let (features, rows) = (Vec::from_iter(0..SAMPLE_FEATURES_MAX as u16), SAMPLE_ROWS_MAX);
                let partitions = partitions(lab, count).collect();
                control::<of::Sample>(SampleRequest { group: group.id, features, partitions, rows })
            };
            let many = move |count| Ok(sample(&lab.texts, count));
            vec![Case::fixed(sample(&lab.vectors, 1)), Case::sized("Sample of many partitions", LIST_BYTES / 8, many)]
        }),
        Kind::Fates => Cases(|lab| {
            vec![Case::sized("Fates", READ_ROWS_MAX, |count| {
                let keys = keys(&lab.wide, count)?;
                Ok(control::<of::Fates>(KeyStatusRequest { partition: lab.partition, group: lab.wide.id, keys }))
            })]
        }),
        Kind::Erase => Cases(|lab| vec![Case::sized("Erase", CHANGE_KEYS_MAX, |keys| Ok(erase(lab, keys)))]),
        Kind::Ping => Fixed(|_| control::<of::Ping>(Empty)),
        Kind::Map => Fixed(|_| control::<of::Map>(Empty)),
        Kind::Status => Fixed(|_| control::<of::Status>(Empty)),
        Kind::Memory => Fixed(|_| control::<of::Memory>(Empty)),
        Kind::Version => Fixed(|_| control::<of::Version>(Empty)),
        Kind::Room => Fixed(|_| control::<of::Room>(Empty)),
        Kind::Open => Fixed(|_| control::<of::Open>(Empty)),
        Kind::Traffic => Fixed(|_| control::<of::Traffic>(Empty)),
        Kind::Health => Fixed(|_| control::<of::Health>(Empty)),
        Kind::Repartitions => Fixed(|_| control::<of::Repartitions>(Empty)),
        Kind::Histories => Fixed(|_| control::<of::Histories>(Empty)),
        Kind::HistoryBacklog => Fixed(|_| control::<of::HistoryBacklog>(Empty)),
        Kind::ErasureLists => Fixed(|_| control::<of::ErasureLists>(Empty)),
        Kind::View => {
            Fixed(|_| control::<of::View>(ViewRequest { project: "lab".into(), name: "wide".into(), version: 1 }))
        }
        Kind::Group => {
            Fixed(|_| control::<of::Group>(GroupRequest { project: "lab".into(), name: "wide".into(), version: 1 }))
        }
        Kind::List => Fixed(|_| control::<of::List>(ListRequest { after: None })),
        Kind::Lineage => {
            Fixed(|_| control::<of::Lineage>(LineageRequest { of: Subject::View(full_name("wide")), feature: None }))
        }
        Kind::Keys => Fixed(|_| control::<of::Keys>(KeysRequest::List("lab".into()))),
        Kind::Facts => Fixed(|lab| {
            control::<of::Facts>(StatisticsRequest {
                of: Subject::Group(full_name("wide")),
                partitions: vec![lab.partition],
            })
        }),
        Kind::Examples => Fixed(|lab| control::<of::Examples>(ExamplesRequest { group: lab.wide.id })),
        Kind::Digest => Fixed(|lab| control::<of::Digest>(DigestRequest { partition: lab.partition })),
        Kind::CommitIndex => Fixed(|lab| control::<of::CommitIndex>(lab.partition)),
        Kind::Session => Fixed(|lab| control::<of::Session>(SessionRequest { partition: lab.partition, session: 1 })),
        Kind::NewestSessions => Fixed(|lab| {
            let upper_halves = (0..4_096).collect();
            control::<of::NewestSessions>(NewestSessionsRequest { partition: lab.partition, upper_halves })
        }),
        Kind::Followers => Fixed(|lab| control::<of::Followers>(lab.wide.id)),
        Kind::HistoryStart => Fixed(|lab| control::<of::HistoryStart>(lab.wide.id)),
        Kind::ExportCatalog => {
            Fixed(|_| control::<of::ExportCatalog>(ExportRequest { project: Some("lab".into()), after: None }))
        }
        Kind::Sources => Fixed(|_| control::<of::Sources>(SourcesRequest { name: None, after: None })),
        Kind::TrainingSets => Fixed(|_| control::<of::TrainingSets>(TrainingSetsRequest::List((None, None)))),
        Kind::TrainingExports => Fixed(|_| control::<of::TrainingExports>(None)),
        Kind::ChangeTraining => Fixed(|_| {
            control::<of::ChangeTraining>(TrainingChange::Save(TrainingSet {
                name: "lab/largest".into(),
                view: full_name("wide"),
                location: "/data/largest".into(),
                rows: 1,
                as_served: false,
                profile: format!("{{\"text\": \"{}\"}}", "x".repeat(PROFILE_BYTES_MAX - 16)),
                created_us: FIRST_EVENT_US,
                created_by: String::new(),
            }))
        }),
        Kind::ErasurePage => {
            Fixed(|_| control::<of::ErasurePage>(ListPageRequest { salt: SALT, since: 0, from: KeyHash::default() }))
        }
        Kind::ErasurePlan => {
            Fixed(|_| control::<of::ErasurePlan>(ErasurePlanRequest { entity: "sample".into(), excluded: Vec::new() }))
        }
        Kind::Purge => Fixed(|lab| {
            let (partition, group, rows) = (lab.partition, lab.wide.id, PurgeRows::Scan(0));
            control::<of::Purge>(PurgeRequest { partition, group, salt: SALT, erased_us: 0, rows })
        }),
        Kind::Locate => Fixed(|_| control::<of::Locate>("lab".into())),
        Kind::Traced | Kind::NewestSession | Kind::PurgeMirror => SAME_HANDLER,
        Kind::Drop
        | Kind::Register
        | Kind::Release
        | Kind::ControlSource
        | Kind::ReportHistory
        | Kind::FlushHistory => ONE_OBJECT,
        Kind::Federation | Kind::Federate | Kind::Sync | Kind::Fence => FEDERATION,
        Kind::ReportSources => Excused("a large report needs the partitions of a Kafka topic"),
        _ => return None,
    })
}

fn added_coverage(kind: AddedKind) -> Option<Coverage> {
    use AddedKind as K;
    use Coverage::{Cases, Excused, Fixed};
    Some(match kind {
        K::CheckEvents => Cases(|lab| {
            vec![Case::sized("CheckEvents", BATCH_ROWS_MAX, |rows| {
                let batch = lab.batch(&lab.events, 2, rows, STORED_KEYS)?;
                Ok(added::<added::CheckEvents>(((lab.partition, lab.events.id), batch)))
            })]
        }),
        K::ReportChecks => Cases(|lab| {
            let result = CheckResult::new(&Check::new("c", "a > 0"));
            vec![Case::sized("ReportChecks", LIST_BYTES / result.to_bytes().len(), move |count| {
                let mut results = CheckResults::default();
                results.all = vec![result.clone(); count];
                Ok(added::<added::ReportChecks>(((lab.checked.id, 0), results)))
            })]
        }),
        K::ReviewChange => Cases(|_| {
            vec![Case::sized("ReviewChange", DOCUMENTS_MAX, |count| {
                let change = define(&small_views("reviewed", count))?.into();
                Ok(added::<added::ReviewChange>(ReviewRequest::Change(ReviewedChange::new(
                    vec![Subject::Group(full_name("wide"))],
                    change,
                ))))
            })]
        }),
        K::GetDefaultQuota => Fixed(|_| added::<added::GetDefaultQuota>(Empty)),
        K::GetDirectoryChanges => Fixed(|_| added::<added::GetDirectoryChanges>(Empty)),
        K::CountRows => {
            Fixed(|lab| added::<added::CountRows>(CountRequest::new(lab.partition, lab.events.id, Some(1))))
        }
        K::ListStreamMarks => Fixed(|lab| added::<added::ListStreamMarks>(((lab.partition, lab.events.id), None))),
        K::ListRecentWrites => Fixed(|lab| added::<added::ListRecentWrites>(((lab.partition, lab.wide.id), 1))),
        K::GetDataHealth => Fixed(|_| added::<added::GetDataHealth>(None)),
        K::GetTrends => Fixed(|_| {
            added::<added::GetTrends>(stoa_protocol::trends::TrendsRequest::new(full_name("wide"), Vec::new()))
        }),
        K::ListGenerations => Fixed(|_| added::<added::ListGenerations>(Some(full_name("wide")))),
        K::ListKeptDrops => Fixed(|_| added::<added::ListKeptDrops>(None)),
        K::ListRevocations => Fixed(|_| added::<added::ListRevocations>((Some("lab".into()), None))),
        K::ListBackupDestinations => Fixed(|lab| added::<added::ListBackupDestinations>(Some(scope(lab)))),
        K::ListHistoryDestinations => Fixed(|lab| added::<added::ListHistoryDestinations>(scope(lab))),
        K::DescribePurges => Fixed(|_| added::<added::DescribePurges>(Empty)),
        K::ListErasures => Fixed(|_| added::<added::ListErasures>(ErasureQuery::default())),
        K::ListHistoryWork => Fixed(|_| added::<added::ListHistoryWork>(Empty)),
        K::ScanErasedRows => Fixed(|lab| {
            added::<added::ScanErasedRows>(stoa_protocol::erasure_work::RowScan::new(lab.partition, lab.wide.id, SALT))
        }),
        K::DescribeTableErasures => Fixed(|_| {
            let query = stoa_protocol::erasure_work::TableQuery::new(full_name("wide"), "/history/lab/wide_v1".into());
            added::<added::DescribeTableErasures>(query)
        }),
        K::ListKeyFeatures => Fixed(|_| added::<added::ListKeyFeatures>(SALT)),
        K::ListLoads => Fixed(|_| added::<added::ListLoads>(full_name("wide"))),
        K::ListUnserved => Fixed(|_| added::<added::ListUnserved>(Some(Subject::View(full_name("wide"))))),
        K::ChangeExtended | K::PlanExtended | K::UpdateErasures | K::StartPurge => Excused("the HTTP routes send it"),
        K::CheckPurge | K::RepeatPurge | K::MergeRevokedCertificates => Excused("no project may send it"),
        K::ChangeGeneration | K::HoldGroups | K::FenceGeneration => {
            Excused("it would block the project's other requests")
        }
        K::RecordLoad | K::SetTablePosition | K::FinishRefill | K::ChangeKeptDrop => ONE_OBJECT,
        K::FederateExtended | K::Failover | K::DescribeCopy | K::MovedAfter => FEDERATION,
        _ => return None,
    })
}

fn writes(lab: &Lab) -> Vec<Case<'_>> {
    let case = |name, group, features, keys| {
        Case::sized(name, BATCH_ROWS_MAX, move |rows| lab.write(group, features, rows, keys))
    };
    vec![
        case("Write of a counter to new wide rows", &lab.vectors, 1, BATCH_ROWS_MAX),
        case("Write of long values", &lab.texts, 2, STORED_KEYS),
        case("Write with long checks", &lab.checked, 2, BATCH_ROWS_MAX),
        case("Write to many aggregates", &lab.events, 2, lab.seed.choose(&[STORED_KEYS, BATCH_ROWS_MAX, 1])),
    ]
}

fn reads(lab: &Lab) -> Vec<Case<'_>> {
    let partition = lab.seed.choose(&[lab.partition, lab.partition, MULTI_PARTITION]);
    // Sub-requests can share their keys. Each has a projection of its own, or all share the first.
    let read = move |group: &FeatureGroup, features: Vec<u16>, [projections, sub_requests, rows]: [usize; 3]| {
        let sub_request = |at: usize| {
            let (projection, keys) = ((at % projections) as u16, rows as u32);
            SubRequest { partition, at_least: LogIndex(0), projection, first_key: 0, keys }
        };
        Ok(data::<of::Read>(ReadRequest {
            level: ReadLevel::default(),
            projections: vec![
                Projection { group: group.id, schema_version: group.schema_version, features };
                projections
            ],
            keys: keys(group, rows)?,
            sections: (0..sub_requests).map(sub_request).collect(),
        }))
    };
    let (most, all) = (READ_SUB_REQUESTS_MAX, |group: &FeatureGroup| Vec::from_iter(0..group.features.len() as u16));
    // Each sub-request alone fits in a response.
    let rows = lab.seed.choose(&[FRAME_BYTES_MAX / VALUE_BYTES_MAX - 8, 7]);
    vec![
        Case::sized("Read of many projections", most, move |count| {
            read(&lab.vectors, all(&lab.vectors), [count, count, rows])
        }),
        Case::sized("Read of many strings", most, move |count| read(&lab.texts, vec![0], [1, count, rows])),
        Case::sized("Read of a repeated feature", GROUP_FEATURES_MAX, move |count| {
            read(&lab.texts, vec![0; count], [1, 1, 1])
        }),
        Case::sized("Read of shared keys", most, move |count| {
            read(&lab.checked, Vec::new(), [count, count, READ_ROWS_MAX])
        }),
        Case::sized("Read of wide rows", READ_ROWS_MAX, move |rows| read(&lab.wide, all(&lab.wide), [1, 1, rows])),
        Case::sized("Read of aggregates", READ_ROWS_MAX, move |rows| {
            read(&lab.events, (2..130).collect(), [1, 1, rows])
        }),
    ]
}

fn changes(lab: &Lab) -> Vec<Case<'_>> {
    let request = move |count| {
        let after = partitions(lab, count).map(|id| (id, (id == lab.partition).then_some(LogIndex(0)))).collect();
        let (group, incarnation) = (lab.texts.id, lab.incarnation);
        Ok(data::<of::Changes>(ChangesRequest { group, incarnation, wait_ms: CHANGES_WAIT_MS_MAX, after }))
    };
    vec![Case::sized("Changes", 1, request), Case::sized("Changes of many partitions", LIST_BYTES / 9, request)]
}

fn scans(lab: &Lab) -> Vec<Case<'_>> {
    let bookmark = |partition| Bookmark { partition, hashes: HashRange::ALL, key: vec![0; KEY_BYTES_MAX] };
    vec![Case::fixed(data::<of::Scan>(ScanRequest {
        group: lab.seed.choose(&[lab.texts.id, lab.wide.id, lab.events.id]),
        incarnation: lab.incarnation,
        partition: lab.partition,
        at_least: Some(LogIndex(0)),
        hashes: HashRange::ALL,
        bookmarks: partitions(lab, BOOKMARKS_MAX).skip(1).map(bookmark).collect(),
        for_backup: false,
    }))]
}

fn plans(lab: &Lab) -> Vec<Case<'_>> {
    let plan = |definitions: &[_]| Ok(control::<of::Plan>(define(definitions)?));
    vec![
        Case::sized("Plan of a wide group", GROUP_FEATURES_MAX, move |count| {
            plan(&[wide_group(lab.seed, "planned", count)])
        }),
        Case::sized("Plan of many views", DOCUMENTS_MAX, move |count| plan(&small_views("planned", count))),
    ]
}

fn added<O: AddedOperation>(request: O::Request) -> Request {
    tagged(AnyKind::Added(O::KIND), request)
}

fn tagged(kind: AnyKind, request: impl Wire) -> Request {
    let mut request = Tagged::from(request);
    request.fields.set(CLIENT_VERSION, Some(&SUPPORTED_VERSIONS.1));
    Request::Native(kind, request.to_bytes().into())
}

fn define(definitions: &[serde_json::Value]) -> anyhow::Result<ChangeRequest> {
    Ok(ChangeRequest { definitions: parse_definitions("lab", &yaml(definitions))?, gone: Vec::new(), seen: Vec::new() })
}

/// The shortest names, which are many times larger once they are decoded.
fn ids(count: usize) -> Vec<DefinitionId> {
    vec![DefinitionId::Of(Subject::Entity("a".into())); count]
}

/// The stored keys, repeated.
fn keys(group: &FeatureGroup, count: usize) -> anyhow::Result<KeyBlock> {
    let mut keys = KeyBlock::new();
    for at in 0..count {
        keys.push(&key(group, (at % STORED_KEYS) as i64)?);
    }
    Ok(keys)
}

/// The real partition, followed by some that a later split could create.
fn partitions(lab: &Lab, count: usize) -> impl Iterator<Item = PartitionId> {
    [lab.partition].into_iter().chain((1 << 32..).map(PartitionId)).take(count)
}

fn scope(lab: &Lab) -> ErasureScope {
    ErasureScope { columns: lab.wide.entity.keys.clone(), excluded: Vec::new() }
}
