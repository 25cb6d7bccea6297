//! An open view follows its deprecation notice.

use std::time::Duration;

use stoa_protocol::about::{DEPRECATED, Deprecated};
use stoa_protocol::message::{Kind, ViewAnswer};
use stoa_protocol::tagged::Tagged;

use crate::support::{self, Cluster};

/// Covers the idle poll that finds a new catalog version, and the jitter.
const SOON: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3_600);

fn change_catalog(cluster: &Cluster, notice: Option<&Deprecated>) {
    let groups = vec![support::household(), support::product()];
    let mut response = Tagged::from(ViewAnswer { view: support::view(), groups });
    response.fields.set(DEPRECATED, notice);
    let mut state = cluster.state();
    state.view = Some(response);
    state.map_version += 1;
}

fn lookups(cluster: &Cluster) -> usize {
    cluster.state().log.iter().filter(|(kind, _)| *kind == Kind::View).count()
}

#[tokio::test(start_paused = true)]
async fn an_open_view_learns_of_a_deprecation_and_of_its_withdrawal() {
    let (cluster, notice) = (Cluster::new(), Deprecated { on: 20_878, instead: "test/rank@2".into() });
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap().clone();
    assert_eq!(view.deprecation(), None);

    change_catalog(&cluster, Some(&notice));
    tokio::time::sleep(SOON).await;
    assert_eq!(view.deprecation().as_ref(), Some(&notice));
    assert_eq!(client.view("test/rank@1").await.unwrap().deprecation(), Some(notice));

    change_catalog(&cluster, None);
    tokio::time::sleep(Duration::from_secs(300) + SOON).await;
    assert_eq!(view.deprecation(), None);
}

#[tokio::test(start_paused = true)]
async fn the_definition_is_fetched_only_after_changes_and_only_while_the_view_is_open() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    tokio::time::sleep(HOUR).await;
    assert_eq!(lookups(&cluster), 1);

    for _ in 0..HOUR.as_secs() / SOON.as_secs() {
        change_catalog(&cluster, None);
        tokio::time::sleep(SOON).await;
    }
    let while_open = lookups(&cluster);
    assert!((10..=13).contains(&while_open), "{while_open}");

    drop(view);
    change_catalog(&cluster, None);
    tokio::time::sleep(HOUR).await;
    assert_eq!(lookups(&cluster), while_open);
}
