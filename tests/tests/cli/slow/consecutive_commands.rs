//! A command sees the effects of all earlier commands, whichever node it contacts, even with a zone down.

use anyhow::ensure;
use serde_json::Value;
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_tests::command::{Finished, command, finish};
use stoa_tests::start;

use crate::PROGRAM;

/// So many partitions that a new definition cannot reach all of them between two commands.
const PARTITIONS: u64 = 16;
/// The number of feature groups that are defined, loaded and read through each node.
const ROUNDS: usize = 4;

const FIRST: &str = "
kind: project
name: shop
---
kind: entity
name: user
keys: [{name: user_id, type: Int64}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_sees_the_effects_of_the_previous_one() -> anyhow::Result<()> {
    let mut cluster = start("next_command", PROGRAM, PARTITIONS).await?;
    std::fs::write(cluster.dir().join("first.yaml"), FIRST)?;
    for round in 0..ROUNDS {
        for (node, zone) in ZONES.into_iter().enumerate() {
            let via = Connection { seeds: cluster.seeds()[node].to_string(), zone };
            if round == 0 {
                via.stoa(&cluster, &["apply", "-f", "first.yaml"]).await?;
            }
            define_load_and_read(&cluster, &via, &format!("g{round}_{node}")).await?;
        }
    }
    // Kill the commands' own zone, which may also hold leaders.
    cluster.kill_zone(ZONES[0]).await?;
    let seeds: Vec<String> = cluster.seeds().iter().map(ToString::to_string).collect();
    let via = Connection { seeds: seeds.join(","), zone: ZONES[0] };
    for round in 0..ROUNDS {
        define_load_and_read(&cluster, &via, &format!("lost{round}")).await?;
    }
    Ok(())
}

/// The seeds and the zone that commands connect with.
struct Connection {
    seeds: String,
    zone: &'static str,
}

impl Connection {
    async fn stoa(&self, cluster: &LocalCluster, args: &[&str]) -> anyhow::Result<Finished> {
        let mut command = command(cluster, self.zone, args);
        command.env("STOA_SEEDS", &self.seeds);
        let finished = finish(command).await?;
        finished.succeeded().map_err(|error| error.context(format!("stoa {} by way of {}", args.join(" "), self.seeds)))
    }

    /// Reads the status and value of a feature for user 1.
    async fn get(&self, cluster: &LocalCluster, view: &str, feature: &str) -> anyhow::Result<(Value, Value)> {
        let answer =
            self.stoa(cluster, &["get", view, "user_id=1", "--json", "--deadline-ms", "60000"]).await?.json()?;
        let found = &answer["rows"][0]["features"][feature];
        Ok((found["status"].clone(), found["value"].clone()))
    }
}

async fn define_load_and_read(cluster: &LocalCluster, via: &Connection, name: &str) -> anyhow::Result<()> {
    let group = |features: &str| {
        format!("kind: feature_group\nproject: shop\nname: {name}\nversion: 1\nentity: user\nfeatures: [{features}]\n")
    };
    let view = |version: u8, feature: &str| {
        let feature = format!("{{group: shop/{name}@1, feature: {feature}}}");
        format!(
            "kind: feature_view\nproject: shop\nname: {name}\nversion: {version}\nentities: [user]\nfeatures: [{feature}]\n"
        )
    };
    let write = |file: &str, text: &str| std::fs::write(cluster.dir().join(file), text);
    let (full, second) = (format!("shop/{name}@1"), format!("shop/{name}@2"));
    write("group.yaml", &format!("{}---\n{}", group("{name: clicks, type: Int64}"), view(1, "clicks")))?;
    write("clicks.csv", "user_id,clicks\n1,10\n2,20\n")?;
    via.stoa(cluster, &["apply", "-f", "group.yaml"]).await?;
    let found = via.get(cluster, &full, "clicks").await?;
    ensure!(found == ("NotFound".into(), Value::Null), "{name}, before any row: {found:?}");
    via.stoa(cluster, &["load", &full, "clicks.csv"]).await?;
    let found = via.get(cluster, &full, "clicks").await?;
    ensure!(found == ("Present".into(), 10.into()), "{name}: {found:?}");

    // Add a feature, and load it right away.
    let grown = group("{name: clicks, type: Int64}, {name: likes, type: Int64}");
    write("group.yaml", &format!("{grown}---\n{}", view(2, "likes")))?;
    write("likes.csv", "user_id,likes\n1,11\n")?;
    via.stoa(cluster, &["apply", "-f", "group.yaml"]).await?;
    via.stoa(cluster, &["load", &full, "likes.csv"]).await?;
    let found = via.get(cluster, &second, "likes").await?;
    ensure!(found == ("Present".into(), 11.into()), "{name}, grown: {found:?}");
    Ok(())
}
