//! History settings and their status. `python/tests/test_records.py` covers permissions, training sets and backups.

use stoa_protocol::backup::{CatalogExport, ExportRequest};
use stoa_protocol::change::{DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::history::HistoryReport;
use stoa_protocol::message::Kind;

use super::cluster::Cluster;
use super::schemas::{CATALOG, LIMIT, apply, client};
use super::sources::untagged;

#[tokio::test]
async fn reports_keep_the_map_version_and_older_clients_receive_no_history_setting() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, &CATALOG.replacen("kind: feature_group\n", "kind: feature_group\nhistory: true\n", 1)).await;
    let group = client.histories(LIMIT).await.unwrap()[0].group_id;
    let current =
        [client.definitions(&[]).await.unwrap().len(), client.export_catalog(None).await.unwrap().entries.len()];

    // Other changes, such as those of the planner, may raise the version meanwhile, but not once per report.
    let before = client.catalog_version();
    for rows in 0..20 {
        let flush_done = client.request_history_flush(group, LIMIT).await.unwrap();
        let report = HistoryReport { location: "/h".into(), rows, flush_done, ..HistoryReport::default() };
        client.report_history(group, report.clone(), LIMIT).await.unwrap();
        assert_eq!(client.histories(LIMIT).await.unwrap()[0].report, report);
    }
    assert!(client.catalog_version().0 < before.0 + 20);

    let everything = DefinitionsRequest { only: Vec::new(), after: None };
    let defined: DefinitionsAnswer = untagged(&cluster, before, Kind::Definitions, &everything).await;
    let everything = ExportRequest { project: None, after: None };
    let export: CatalogExport = untagged(&cluster, before, Kind::ExportCatalog, &everything).await;
    assert_eq!([defined.definitions.len(), export.entries.len()], current.map(|count| count - 1));
}
