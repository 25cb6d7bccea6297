//! Open handles never use a dropped feature group: they follow the new definition, or fail with `NotFound`.

use anyhow::ensure;
use stoa::definitions::parse_definitions;
use stoa::local_cluster::ZONES;
use stoa_client::{After, ChangesError, Droppable, ReadOptions, Rows, View, WriteRow, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::ErrorCode;
use stoa_tests::items::{GROUP, VIEW, define, key, position, rows, writer};
use stoa_tests::wait::LIMIT;

use crate::client::change_stream::{client_of, is_refused, start};

type Client = stoa_client::Client<QuicTransport>;

const NOT_FOUND: Option<ErrorCode> = Some(ErrorCode::NotFound);

const SECOND_GROUP: &str = "{kind: feature_group, project: shop, name: item_stock, version: 2, entity: item, \
    event_time: event_time, features: [{name: units, type: Int64}, {name: note, type: String}]}";

async fn apply(client: &Client, text: &str) -> anyhow::Result<()> {
    client.apply(parse_definitions("test", text)?, LIMIT).await?;
    ensure!(client.unconfirmed_nodes(LIMIT).await?.is_empty());
    Ok(())
}

async fn define_view(client: &Client, group: &str, features: &[&str]) -> anyhow::Result<()> {
    let features: Vec<_> = features.iter().map(|name| format!("{{group: {group}, feature: {name}}}")).collect();
    let view = "kind: feature_view, project: shop, name: item, version: 1, entities: [item]";
    apply(client, &format!("{{{view}, features: [{}]}}", features.join(", "))).await
}

async fn drop_view(client: &Client) -> anyhow::Result<()> {
    Ok(client.accepting(stoa_client::Accepted::ALL).drop(&Droppable::View(VIEW.into()), LIMIT).await.map(drop)?)
}

async fn write(client: &Client, group: &str, units: i64) -> anyhow::Result<()> {
    let writer = client.group(group).await?.writer(&["units", "note"], WriterOptions::default())?;
    position(client, &writer.write_rows(&rows([1], units)).await?).map(drop)
}

/// The units of item 1, or the error code.
async fn units(view: &View<QuicTransport>, options: ReadOptions) -> Result<Option<i64>, Option<ErrorCode>> {
    let mut rows = Rows::new(&["item_id"]);
    rows.push(&[1_i64.into()]).expect("one value for one column");
    let answer = view.get(&rows, &ReadOptions { deadline: LIMIT, ..options }).await.map_err(|error| error.code())?;
    Ok(answer.column("units").and_then(|column| column.i64(0)))
}

fn linearizable() -> ReadOptions {
    ReadOptions::default().linearizable()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_of_a_dropped_group_fail_at_once_and_recover_when_it_is_defined_again() -> anyhow::Result<()> {
    let (cluster, owner) = start("redefined_group", 2).await?;
    let (service, admin) = (cluster.client(ZONES[1]).await?, client_of(&cluster, "admin").await?);
    for round in 1..=2 {
        if round == 2 {
            apply(&admin, "{kind: project, name: shop, access: {owners: [app]}}").await?;
        }
        define(&owner).await?;
        write(&owner, GROUP, 1).await?;
        let (view, idle) = (service.view(VIEW).await?, service.view(VIEW).await?);
        let (group, writer) = (service.group(GROUP).await?, writer(&service).await?);
        let by_id =
            service.group_of(group.definition().clone()).writer(&["units", "note"], WriterOptions::default())?;
        let (mut scan, mut changes) = (service.scan(GROUP).await?, service.changes(GROUP, After::Start).await?);
        assert_eq!(units(&view, linearizable()).await, Ok(Some(1)));

        drop_view(&owner).await?;
        owner.accepting(stoa_client::Accepted::ALL).drop(&Droppable::Group(GROUP.into()), LIMIT).await?;
        for options in [ReadOptions::default(), linearizable()] {
            assert_eq!(units(&view, options).await, Err(NOT_FOUND), "round {round}");
        }
        assert_eq!(writer.write_rows(&rows([1], 3)).await?.remove(0).result.unwrap_err().code(), NOT_FOUND);
        ensure!(is_refused(group.reopen().await, "NotFound"));

        define(&owner).await?;
        write(&owner, GROUP, 2).await?;
        let concurrent = tokio::join!(units(&idle, linearizable()), units(&idle, linearizable()));
        assert_eq!(concurrent, (Ok(Some(2)), Ok(Some(2))));
        assert_eq!(units(&view, linearizable()).await, Ok(Some(2)));
        let delete = [WriteRow { values: None, ..rows([1], 4).remove(0) }];
        for rows in [&rows([1], 3)[..], &delete] {
            assert_eq!(by_id.write_rows(rows).await?.remove(0).result.unwrap_err().code(), NOT_FOUND);
        }
        position(&service, &writer.write_rows(&rows([1], 3)).await?)?;
        assert_eq!(units(&view, linearizable()).await, Ok(Some(3)), "a writer follows the name");
        assert_eq!(group.key_statuses(&[key(group.definition(), 1)?], LIMIT).await.unwrap_err().code(), NOT_FOUND);
        assert_eq!(scan.next().await.err().and_then(|error| error.code()), NOT_FOUND);
        let Err(ChangesError::Rejected(refusal)) = changes.next(LIMIT).await else { panic!("the stream goes on") };
        assert_eq!(refusal.refusal().map(|error| error.code), NOT_FOUND);

        position(&service, &group.reopen().await?.writer(&[], WriterOptions::default())?.write_rows(&delete).await?)?;
        assert_eq!(units(&view, linearizable()).await, Ok(None));
        drop_view(&owner).await?;
        owner.accepting(stoa_client::Accepted::ALL).drop(&Droppable::Group(GROUP.into()), LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_follows_its_name_only_to_the_same_columns() -> anyhow::Result<()> {
    const SECOND: &str = "shop/item_stock@2";
    let (cluster, owner) = start("redefined_view", 1).await?;
    define(&owner).await?;
    apply(&owner, SECOND_GROUP).await?;
    write(&owner, GROUP, 1).await?;
    write(&owner, SECOND, 2).await?;
    let service = cluster.client(ZONES[1]).await?;
    let (view, idle) = (service.view(VIEW).await?, service.view(VIEW).await?);

    drop_view(&owner).await?;
    assert_eq!(units(&view, linearizable()).await, Ok(Some(1)), "a dropped view stays readable");
    define_view(&owner, SECOND, &["units", "note"]).await?;
    for view in [&view, &idle] {
        assert_eq!(units(view, linearizable()).await, Ok(Some(2)));
    }

    for features in [&["note", "units"][..], &["units"]] {
        drop_view(&owner).await?;
        assert_eq!(units(&view, linearizable()).await, Ok(Some(2)));
        define_view(&owner, SECOND, features).await?;
        for view in [&view, &view, &idle] {
            assert_eq!(units(view, ReadOptions::default()).await, Err(NOT_FOUND), "{features:?}");
        }
        assert_eq!(units(&service.view(VIEW).await?, linearizable()).await, Ok(Some(2)));
    }

    drop_view(&owner).await?;
    define_view(&owner, GROUP, &["units", "note"]).await?;
    assert_eq!(units(&view, linearizable()).await, Ok(Some(1)), "the mistake was corrected");
    Ok(())
}
