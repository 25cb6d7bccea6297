//! A frozen application of release ff41a94d. Its arguments are `CERTS SEED...` of a cluster to which `shop.yaml` was
//! applied.

#[rustfmt::skip]
mod api;

use std::time::Duration;

use anyhow::Context;
use stoa_client::{BufferError, BufferOptions, Client, ReadOptions, Rows, ValueStatus, WriteRow};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::Value;

const PRODUCTS: &str = "shop/products@1";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (certs, seeds) = arguments.split_first().context("expected CERTS SEED...")?;
    tokio::runtime::Runtime::new()?.block_on(sendable(consume(certs, seeds)))?;
    println!("ok");
    Ok(())
}

/// Applications spawn the client's futures.
fn sendable<F: Send>(future: F) -> F {
    future
}

async fn consume(certs: &str, seeds: &[String]) -> anyhow::Result<()> {
    let seeds = seeds.iter().map(|seed| seed.parse()).collect::<Result<Vec<_>, _>>()?;
    let client = Client::connect(seeds, "a", "shop", stoa_client::credentials(certs, "admin")?).await?;
    write(&client).await?;
    read(&client).await?;
    assert!(client.generations(PRODUCTS).await?.previous.is_none());
    assert!(client.loads(PRODUCTS).await?.loads.is_empty());
    assert!(!client.is_offline(PRODUCTS).await?);
    Ok(())
}

/// Uses buffered writers, a check and event IDs.
async fn write(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let event_time = RealClock.wall().0;
    let row = |id: i64, values: [Value; 2]| WriteRow {
        key: vec![id.into()],
        event_time,
        sequence: 0,
        values: Some(values.into()),
    };

    let products = client.group(PRODUCTS).await?.row_writer(&["units", "brand_id"], BufferOptions::default())?;
    products.write(&row(1, [Value::Int(412), Value::Int(7)])).await?;
    let invalid = products.write(&row(2, [Value::Int(-1), Value::Int(7)])).await;
    assert!(matches!(invalid, Err(BufferError::Rows(_))), "{invalid:?}");
    products.close().await?;
    assert!(products.take_failed().is_empty());

    let orders = client.group("shop/orders@1").await?.row_writer(&["order_id", "amount"], BufferOptions::default())?;
    for (order, amount) in [(1, 2.5), (2, 4.0), (1, 2.5)] {
        orders.write(&row(7, [Value::Int(order), Value::Float64(amount)])).await?;
        orders.flush().await?;
    }
    Ok(orders.close().await?)
}

/// Follows a hidden link, and passes a null key.
async fn read(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let mut keys = Rows::new(&["product_id"]);
    for id in [Some(1_i64), Some(2), None] {
        keys.push_nullable(&[id.map(Into::into)])?;
    }
    let options = ReadOptions { deadline: Duration::from_secs(30), ..ReadOptions::default() }.linearizable();
    let answer = client.view("shop/rank@1").await?.get(&keys, &options).await?;

    let first: Vec<Value> = answer.columns().map(|column| column.to_value(0)).collect();
    assert_eq!(first, [Value::Int(412), Value::Float64(6.5)]);
    let statuses = answer.column("revenue").map(|revenue| [0, 1, 2].map(|row| revenue.status(row)));
    assert_eq!(statuses, Some([ValueStatus::Present, ValueStatus::NotFound, ValueStatus::NotFound]));
    Ok(())
}
