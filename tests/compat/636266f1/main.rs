//! A frozen application of release 636266f1. `consume CERTS SEED...` uses an empty cluster; any other command line goes
//! to the embedded `stoa` command, through the entry points of 33688c3.

#[rustfmt::skip]
mod api;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Parser;
use stoa::cli::{Cli, Heap};
use stoa::demo::DemoCommand;
use stoa_client::{After, Change, Client, Droppable, ReadOptions, Rows, ValueStatus, WriteRow, WriterOptions};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::Value;

const DEADLINE: Duration = Duration::from_secs(30);
const PRODUCTS: &str = "shop/products@1";

#[global_allocator]
static HEAP: Heap = Heap;

#[derive(Parser)]
enum OwnCommand {
    Show(DemoCommand),
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [command, certs, seeds @ ..] if command == "consume" => stoa::cli::logged(|| {
            Cli::try_parse_from(["stoa", "status", "--json"])?;
            let OwnCommand::Show(_) = OwnCommand::try_parse_from(["app", "show", "--seconds", "20"])?;
            tokio::runtime::Runtime::new()?.block_on(sendable(consume(certs, seeds)))?;
            println!("ok");
            Ok(0)
        }),
        [flag] if flag == "--version" => stoa::cli::main_of("frozen"),
        _ => stoa::cli::main(),
    }
}

/// Applications spawn the client's futures.
fn sendable<F: Send>(future: F) -> F {
    future
}

async fn consume(certs: &str, seeds: &[String]) -> anyhow::Result<()> {
    let seeds = seeds.iter().map(|seed| seed.parse()).collect::<Result<Vec<_>, _>>()?;
    let client = Client::connect(seeds, "a", "shop", stoa_client::credentials(certs, "admin")?).await?;
    client.apply(stoa::definitions::parse_definitions("shop.yaml", include_str!("shop.yaml"))?, DEADLINE).await?;

    let group = client.group(PRODUCTS).await?;
    let row = |id: i64, title: &str, units| WriteRow {
        key: vec![id.into()],
        event_time: RealClock.wall().0,
        sequence: 0,
        values: Some(vec![Value::String(title.into()), units]),
    };
    let rows = [row(1, "Shirt", Value::Int(412)), row(2, "Jeans", Value::Null)];
    for batch in group.writer(&["title", "units"], WriterOptions::default())?.write_rows(&rows).await? {
        batch.result?;
    }
    read(&client).await?;

    let (mut scan, mut scanned) = (client.scan(PRODUCTS).await?, 0);
    while let Some(page) = scan.next().await? {
        scanned += page.rows.decode(group.definition())?.collect::<Result<Vec<_>, _>>()?.len();
    }
    assert_eq!(scanned, rows.len());
    match client.changes(PRODUCTS, After::Start).await?.next(DEADLINE).await?.context("no change")? {
        Change::Batch { partition, batch: _ } => assert!(client.map().partition(partition).is_some()),
        gap @ Change::Gap { .. } => bail!("{gap:?}"),
    }

    assert!(client.drop(&Droppable::Group(PRODUCTS.into()), DEADLINE).await.is_err(), "views still use it");
    client.drop(&Droppable::View("shop/rank@1".into()), DEADLINE).await?;
    Ok(())
}

async fn read(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let mut keys = Rows::new(&["product_id"]);
    (1..=3_i64).try_for_each(|id| keys.push(&[id.into()]))?;
    let options = ReadOptions { deadline: DEADLINE, ..ReadOptions::default() }.linearizable();

    let answer = client.view("shop/rank@1").await?.get(&keys, &options).await?;
    let first: Vec<Value> = answer.columns().map(|column| column.to_value(0)).collect();
    assert_eq!(first, [Value::String("Shirt".into()), Value::Int(412)]);
    let statuses = answer.columns().last().map(|units| [0, 1, 2].map(|row| units.status(row)));
    assert_eq!(statuses, Some([ValueStatus::Present, ValueStatus::Null, ValueStatus::NotFound]));

    keys.set_input("price", [Value::Float64(0.5)]);
    let answer = client.view("shop/revenue@1").await?.get(&keys, &options).await?;
    assert_eq!(answer.columns().last().map(|revenue| revenue.to_value(0)), Some(Value::Float64(206.0)));
    Ok(())
}
