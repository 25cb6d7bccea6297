//! The HTTP API: a basic test that needs only Cargo, and a runner for the suites in `tests/http` and `tests/java`.

use std::process::Command;

use anyhow::ensure;
use serde_json::{Value, json};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_tests::command::run;
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::{repository, skip};

use crate::PROGRAM;

fn post(cluster: &LocalCluster, node: u64, key: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
    let request = ureq::post(format!("http://{}/v1/{path}", cluster.http(node)?)).config().proxy(None).build();
    let mut answer = request
        .header("authorization", format!("Bearer {key}"))
        .header("stoa-deadline-ms", "30000")
        .send(body.to_string())?;
    Ok(serde_json::from_slice(&answer.body_mut().read_to_vec()?)?)
}

#[tokio::test]
async fn a_row_written_through_a_killed_node_is_read_through_another() -> anyhow::Result<()> {
    let mut options = LocalClusterOptions { partitions: 2, ..LocalClusterOptions::new("http_port", PROGRAM) };
    options.config += "http: {listen: \"127.0.0.1:0\"}\n";
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    run(&cluster, &["apply", &repository("server/runtime/src/dev/example/shop.yaml").to_string_lossy()])
        .await?
        .succeeded()?;
    let key = run(&cluster, &["key", "create", "app", "--project", "shop", "--role", "writer"]).await?.succeeded()?.out;
    let rows = json!({"rows": [{"product_id": 7, "title": "Scarf", "price": 24.9}]});
    let written =
        until("the key is known", async || post(&cluster, 1, key.trim(), "groups/shop/products@1/write", &rows))
            .await?;
    cluster.kill(&[1]).await?;
    let keys = json!({"keys": {"product_id": [7, 8]}, "at_least": written["position"]});
    let read = until("the same", async || post(&cluster, 2, key.trim(), "views/shop/rank@1/read", &keys)).await?;
    assert_eq!(read["rows"][0]["values"], json!({"title": "Scarf", "price": "24.90", "units_28d": null}));
    assert_eq!(read["rows"][1]["status"]["title"], "not_found");
    let refused = post(&cluster, 2, "admin", "views/shop/rank@1/read", &keys).unwrap_err();
    assert!(matches!(refused.downcast()?, ureq::Error::StatusCode(401)));
    Ok(())
}

#[test]
fn python_java_prometheus_and_a_browser_use_the_port() -> anyhow::Result<()> {
    let has_all = |python: &_| {
        Command::new(python).args(["-c", "import pytest, playwright"]).output().is_ok_and(|out| out.status.success())
    };
    let Some(python) = std::env::var_os("STOA_TEST_PYTHON").filter(has_all) else {
        return skip("STOA_TEST_PYTHON names no Python with tests/http/requirements.txt");
    };
    let mut pytest = Command::new(python);
    pytest.args(["-m", "pytest", "-q", "-ra", "-p", "no:cacheprovider", ".", "../java"]);
    pytest.current_dir(repository("tests/http"));
    ensure!(pytest.env("STOA_PROGRAM", PROGRAM).status()?.success(), "see pytest's output above");
    Ok(())
}
