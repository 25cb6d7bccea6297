//! On-demand features: older clients, outages, redefinition and the cluster version.

use std::time::Duration;

use stoa_client::{Accepted, ReadOptions, Rows, ValueStatus};
use stoa_definitions::parse_definitions;
use stoa_protocol::backup::{BackupCommand, CatalogEntry, CatalogExport, ExportRequest, RestoreCatalog};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::message::{Kind, ViewAnswer, ViewRequest};
use stoa_protocol::operations::CLIENT_VERSION;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::{ENCODERS_VERSION, EXPRESSIONS_VERSION};
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, Value};
use stoa_raft::metadata::MetadataCommand;
use stoa_raft::metadata::command::Definitions;

use super::cluster::{Cluster, until};
use super::schemas::{CATALOG, LIMIT, apply, client};
use super::sources::untagged;

const VIEW: &str = "

kind: feature_view

project: shop

name: priced

version: 1

owner: ranking

entities: [item]

features: [{group: shop/row@1, feature: number}]

inputs: [{name: n, type: Int8}]

on_demand:
  - {name: filled, expression: 'coalesce(number, n)'}
  - {name: twice, expression: n * 2}
  - {name: chained, expression: filled + twice}

";

fn replacement(text: &str) -> ChangeRequest {
    let definitions = parse_definitions("", text).unwrap();
    ChangeRequest { gone: vec![definitions[0].id()], definitions, seen: Vec::new() }
}

#[test]
fn definitions_need_the_cluster_version() {
    let change = replacement(&format!("{VIEW}---{}", CATALOG.replace("entity: item", "entity: item\nhistory: true")));
    let entry = |definition| CatalogEntry { definition, group: None, about: None, grants: vec![], keys: vec![] };
    let entries = change.definitions.iter().cloned().map(entry).collect();
    let restore = BackupCommand::RestoreCatalog(RestoreCatalog { backup: 1, overwrite: false, entries });
    assert_eq!(MetadataCommand::Backup(restore).version(), EXPRESSIONS_VERSION);
    let define = Definitions { definitions: change.definitions.clone() };
    assert_eq!(
        [MetadataCommand::Change(change).version(), MetadataCommand::Define(define).version()],
        [EXPRESSIONS_VERSION; 2]
    );
}

#[tokio::test]
async fn older_clients_cannot_open_the_view_and_export_everything_else() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, &format!("{CATALOG}---{VIEW}")).await;
    let version = client.catalog_version();

    let named = |name: &str| ViewRequest { project: "shop".into(), name: name.into(), version: 1 };
    let error: ErrorBody = untagged(&cluster, version, Kind::View, &named("priced")).await;
    assert!(error.code.class() == ErrorClass::Reject && error.message.contains("upgrade"), "{error}");
    let plain: ViewAnswer = untagged(&cluster, version, Kind::View, &named("row")).await;
    assert_eq!(plain.view.features.len(), 2);

    let others = parse_definitions("", CATALOG).unwrap();
    let everything = DefinitionsRequest { only: Vec::new(), after: None };
    let defined: DefinitionsAnswer = untagged(&cluster, version, Kind::Definitions, &everything).await;
    assert_eq!(defined.definitions, others);
    let everything = ExportRequest { project: None, after: None };
    let export: CatalogExport = untagged(&cluster, version, Kind::ExportCatalog, &everything).await;
    assert_eq!(export.entries.into_iter().map(|entry| entry.definition).collect::<Vec<Definition>>(), others);
}

#[tokio::test]
async fn reads_follow_new_expressions_and_never_hide_an_outage() {
    let mut cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, &format!("{CATALOG}---{VIEW}")).await;
    let mut rows = Rows::new(&["id"]);
    rows.push(&[1.into()]).unwrap();
    rows.set_input("n", [Value::Int(5)]);
    let read = async |view: &stoa_client::View<_>, deadline| {
        let response = view.get(&rows, &ReadOptions { deadline, ..ReadOptions::default() }).await;
        response.map(|response| Vec::from_iter(response.columns().skip(1).map(|of| (of.status(0), of.i64(0)))))
    };
    let present = |value| (ValueStatus::Present, Some(value));
    let view = client.view("shop/priced@1").await.unwrap();
    assert_eq!(read(&view, LIMIT).await.unwrap(), [5, 10, 15].map(present));

    let replace = async |old, new| {
        let version = client
            .accepting(Accepted::ALL)
            .change(&replacement(&VIEW.replace::<&str>(old, new)), LIMIT)
            .await
            .unwrap()
            .version;
        let is_applied = || (1..=3).all(|node| cluster.node(node).state().map.version >= version);
        until("all nodes have the new view", is_applied).await;
    };
    replace("n * 2", "n * 3").await;
    assert_eq!(read(&view, LIMIT).await.unwrap(), [5, 15, 20].map(present));
    replace("chained", "renamed").await;
    assert_eq!(read(&view, LIMIT).await.unwrap_err().code(), Some(ErrorCode::NotFound));

    let view = client.view("shop/priced@1").await.unwrap();
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let unavailable = (ValueStatus::Unavailable, None);
    assert_eq!(read(&view, Duration::from_millis(50)).await.unwrap(), [unavailable, present(10), unavailable]);
}

#[tokio::test]
async fn encoders_refuse_older_clients_and_never_hide_an_outage() {
    let mut cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let encoded = "
{kind: feature_view, project: shop, name: encoded, version: 1, entities: [item],
 features: [{group: shop/row@1, feature: number, hidden: true}],
 on_demand: [{name: filled, expression: 'CAST(coalesce(number, 2.5) AS Float32)'}, {name: hot, expression: 'one_hot(number, t)'}],
 tables: [{name: t, values: [7, null]}]}";
    assert_eq!(MetadataCommand::Change(replacement(encoded)).version(), ENCODERS_VERSION);
    apply(&client, &format!("{CATALOG}---{encoded}")).await;
    let mut request = Tagged::from(ViewRequest { project: "shop".into(), name: "encoded".into(), version: 1 });
    request.fields.set(CLIENT_VERSION, Some(&(ENCODERS_VERSION - 1)));
    let error: ErrorBody = untagged(&cluster, client.catalog_version(), Kind::View, &request).await;
    assert!(error.message.contains("cluster version 24; upgrade this client"), "{error}");

    let (view, mut rows) = (client.view("shop/encoded@1").await.unwrap(), Rows::new(&["id"]));
    rows.push(&[1.into()]).unwrap();
    let matrix = async |deadline, partial| {
        let answer = view.get(&rows, &ReadOptions { deadline, partial, ..ReadOptions::default() }).await.unwrap();
        let mut matrix = Vec::new();
        answer.append_matrix(&Vec::from_iter(answer.columns()), -9.0, &mut matrix).ok().map(|_| matrix)
    };
    assert_eq!(matrix(LIMIT, false).await.unwrap(), [2.5, 0.0, 1.0]);
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    assert_eq!(matrix(Duration::from_millis(50), false).await, None);
    assert_eq!(matrix(Duration::from_millis(50), true).await.unwrap(), [-9.0; 3]);
}

#[tokio::test]
async fn older_clients_can_neither_open_nor_lose_a_chained_view() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let chained = "
{kind: feature_view, project: shop, name: chained, version: 1,
 entities: [item, {entity: item, as: next, keys: {id: {feature: number}}}],
 features: [{group: shop/row@1, feature: number, of: item}, {group: shop/row@1, feature: share, of: next}]}";
    apply(&client, &format!("{CATALOG}---{chained}")).await;
    let version = client.catalog_version();
    let view = ViewRequest { project: "shop".into(), name: "chained".into(), version: 1 };
    let definition = parse_definitions("", chained).unwrap().remove(0);
    let named = DefinitionsRequest { only: vec![definition.id()], after: None };
    let errors: [ErrorBody; 2] = [
        untagged(&cluster, version, Kind::View, &view).await,
        untagged(&cluster, version, Kind::Definitions, &named).await,
    ];
    for error in errors {
        assert!(error.message.contains("shop/chained@1 needs a release that supports cluster version 19"), "{error}");
    }

    let everything = DefinitionsRequest { only: Vec::new(), after: None };
    let defined: DefinitionsAnswer = untagged(&cluster, version, Kind::Definitions, &everything).await;
    assert!(defined.definitions.contains(&definition));
    let everything = ExportRequest { project: None, after: None };
    let export: CatalogExport = untagged(&cluster, version, Kind::ExportCatalog, &everything).await;
    assert!(export.entries.iter().any(|entry| entry.definition == definition));
}
