//! Checks for Rust writers.

use anyhow::{Context, ensure};
use stoa_client::{WriteError, WriteOptions};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::checks::{Check, Checks};
use stoa_protocol::extension::{Extended, Extensions};
use stoa_protocol::message::SessionSequence;
use stoa_protocol::{ErrorCode, RowBatchBuilder, Value};
use stoa_tests::items::{FIRST_EVENT_US, GROUP, define};
use stoa_tests::wait::LIMIT;

use crate::client::change_stream::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_check_rejects_new_batches_but_not_the_retry_of_an_applied_one() -> anyhow::Result<()> {
    let (_cluster, client) = start("checks", 1).await?;
    define(&client).await?;
    let (group, partition) = (client.group(GROUP).await?, client.map().sets[0].partitions[0].id);
    let mut builder = RowBatchBuilder::new(group.definition(), &[0]);
    ensure!(builder.upsert(&group.key(&[1_i64.into()])?, FIRST_EVENT_US, 0, &[Value::Int(-1)]).is_ok());
    let batch = builder.finish().context("it has a row")?;
    let step = |sequence| WriteOptions {
        deadline: LIMIT,
        step: Some(SessionSequence { session: 7, sequence }),
        ..WriteOptions::default()
    };
    client.write(partition, &batch, &step(1)).await?;

    let mut definitions = client.definitions_extended(&[]).await?.base;
    definitions.retain(|one| matches!(one, Definition::Group(of) if of.name == group.definition().name));
    let (subject, mut options) = (definitions[0].subject().context("it has a name")?, Extensions::default());
    options.set(&Checks::from_iter([Check::new("positive", "units > 0")]));
    let change = ChangeRequest { definitions, gone: Vec::new(), seen: Vec::new() };
    client.change_extended(&Extended::new(change, [(subject, options)].into()), LIMIT).await?;
    ensure!(client.unconfirmed_nodes(LIMIT).await?.is_empty());

    assert!(client.write(partition, &batch, &step(1)).await?.repeated);
    let error = client.write(partition, &batch, &step(2)).await.err().context("it fails the check")?;
    assert_eq!(error.code(), Some(ErrorCode::BadValue));
    let buffered = group.reopen().await?.buffered_writer(LIMIT);
    assert!(matches!(buffered.submit(&[batch]), Err(WriteError::Rows(_))));
    Ok(())
}
