//! On-demand features over responses that are split by partition, or missing.

use stoa_client::{ReadOptions, ValueStatus, View};
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};

use crate::rows;
use crate::support::{Cluster, NodeBehavior};

async fn open(cluster: &Cluster, expressions: &[&str]) -> View<Cluster> {
    let feature = |(at, text): (usize, &&str)| OnDemandFeature {
        name: format!("e{at}"),
        expression: text.to_string(),
        description: String::new(),
    };
    let on_demand = OnDemand { inputs: Vec::new(), features: expressions.iter().enumerate().map(feature).collect() };
    let client = cluster.client().await;
    let definition = client.view("test/rank@1").await.unwrap().fetch_definition().await.unwrap();
    client.view_with(&definition, Some(&on_demand)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_row_is_computed_from_its_own_values() {
    for declining in [&[][..], &[1, 2, 3]] {
        let cluster = Cluster::new();
        cluster.state().declining.extend(declining);
        let view = open(&cluster, &["coalesce(p_units * 2, -1)"]).await;
        let answer = view.get(&rows((0..40).chain([3, 999])), &ReadOptions::default()).await.unwrap();
        let found = Vec::from_iter((0..42).map(|row| answer.column("e0").unwrap().i64(row).unwrap()));
        assert_eq!(found, Vec::from_iter((0..80).step_by(2).chain([6, -1])));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_become_a_default_value() {
    let cluster = Cluster::new();
    let expressions =
        ["coalesce(p_units, 1)", "e0 / 2", "CAST(e0 AS Float32)", "p_units IS NULL", "coalesce(p_name, 'none')"];
    let view = open(&cluster, &expressions).await;
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Silent));
    let answer = view.get(&rows(0..2), &ReadOptions::default()).await.unwrap();
    for (at, expression) in expressions.iter().enumerate() {
        let column = answer.column(&format!("e{at}")).unwrap();
        assert_eq!((column.status(1), column.value(1)), (ValueStatus::Unavailable, None), "{expression}");
    }
}
