//! Joins the clusters, and then restores, rolls back, moves and splits, one operation at a time.

use std::time::Duration;

use stoa_protocol::catalog::Definition;
use stoa_protocol::federation::{ClusterInfo, FederationCommand, Membership};
use stoa_protocol::generation::{Activation, Cause, Fill, GenerationCommand};
use stoa_protocol::stored_rows::StoredRows;
use stoa_protocol::{FeatureGroupId, MapVersion};

use super::Fallible;
use super::model::{NOTHING_LOST, Table};
use super::workload::{CALL_LIMIT, Workload, write};
use crate::checkers::Violation;
use crate::cluster::world::SimClient;
use crate::run::FORM_LIMIT;

const NAMES: [&str; 2] = ["home", "member"];
const PAUSE_MAX: Duration = Duration::from_millis(1_200);
const DEFINITIONS: &str = "
{kind: project, name: shop, cluster: home, mirrors: [member]}
---
{kind: entity, name: item, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: shop, name: items, version: 1, entity: item,
 features: [{name: a, type: Int64}, {name: b, type: Int64}]}
---
{kind: feature_view, project: shop, name: items, version: 1, entities: [item],
 features: [{group: shop/items@1, feature: a}, {group: shop/items@1, feature: b}]}
---
{kind: feature_group, project: shop, name: events, version: 1, entity: item,
 features: [{name: a, type: Int64}, {name: b, type: Int64}],
 aggregates: [{name: total, function: sum, of: a, window: 360d}, {name: events, function: count, window: 360d}]}
---
{kind: feature_view, project: shop, name: events, version: 1, entities: [item],
 features: [{group: shop/events@1, feature: total, as: a}, {group: shop/events@1, feature: events, as: b}]}
";

pub(super) struct Operator<'a> {
    work: &'a Workload,
    primary: usize,
    /// The initial rows of [`Table::Events`].
    backup: Vec<StoredRows>,
    /// The ID and number of each table's previous generation.
    previous: [Option<(FeatureGroupId, usize)>; 2],
}

impl<'a> Operator<'a> {
    /// Returns once the member mirrors the initial rows.
    pub async fn set_up(work: &'a Workload) -> Fallible<Self> {
        let [home, member] = &work.clients;
        let (home_info, member_info) = (describe(home, NAMES[0]).await?, describe(member, NAMES[1]).await?);
        home.federate(&FederationCommand::Create((1, home_info.clone()))).await?;
        let (revision, locations) = (MapVersion(0), Vec::new());
        let membership =
            Membership { federation: 1, home: home_info, member: member_info.clone(), revision, locations };
        member.federate(&FederationCommand::Join(membership)).await?;
        home.federate(&FederationCommand::AddCluster(member_info)).await?;
        home.apply(stoa_definitions::parse_definitions("federation", DEFINITIONS)?, FORM_LIMIT).await?;
        for table in Table::ALL {
            write(&home.group(table.name()).await?, &table.initial_rows(0)).await?;
        }
        let (mut scan, mut backup) = (home.scan_stored(Table::Events.name()).await?, Vec::new());
        while let Some(page) = scan.next().await? {
            backup.push(page.rows);
        }
        let operator = Self { work, primary: 0, backup, previous: [None; 2] };
        operator.await_equal_mirrors().await;
        // Wait until every replica has the rows.
        stoa_env::sleep(PAUSE_MAX).await;
        Ok(operator)
    }

    pub async fn work(&mut self) {
        let Workload { rng, clients, trace, .. } = self.work;
        while !self.work.is_stopped.get() {
            let table = *rng.pick(&Table::ALL);
            let done = match (rng.below(8), self.previous[table as usize]) {
                (0, _) => {
                    let client = rng.pick(clients);
                    let partitions = Vec::from_iter(client.map().partitions_in_use().map(|partition| partition.id));
                    client.split(*rng.pick(&partitions), CALL_LIMIT).await.map_or("refused splits", |_| "splits")
                }
                (1 | 2, _) => {
                    self.promote().await;
                    "moves"
                }
                (3..=5, Some(previous)) => {
                    self.switch(table, GenerationCommand::Rollback(previous.0), previous).await;
                    "rollbacks"
                }
                _ => {
                    self.restore(table).await;
                    "restores"
                }
            };
            trace.note(format_args!("operator: {done}, {table:?}, primary {}", self.primary));
            self.work.count(done);
            self.pause().await;
            self.check_writes().await;
        }
    }

    /// Checks the primary. It only sometimes waits for the mirror, so that operations also meet one that is behind.
    pub async fn check_writes(&self) {
        for table in Table::ALL {
            let (work, required) = (self.work, self.work.ledger(table).borrow().required());
            let missing = async |cluster: usize| -> Fallible<Option<String>> {
                let found = work.check(table, &work.read_all(cluster, table).await?);
                let missing = Vec::from_iter(found.iter().flat_map(|found| required.difference(found)));
                Ok((!missing.is_empty()).then(|| format!("{table:?} in {} lacks writes {missing:?}", NAMES[cluster])))
            };
            if let Some(message) = work.until(async || missing(self.primary).await).await {
                work.report(Violation { checker: NOTHING_LOST, message });
            } else if work.rng.bernoulli_ppm(300_000) {
                work.until_mirrored(async || {
                    missing(1 - self.primary).await?.map_or(Ok(()), |reason| Err(reason.into()))
                })
                .await;
            }
        }
    }

    /// Waits until both clusters have the same rows. The writers must have stopped.
    pub async fn await_equal_mirrors(&self) {
        for table in Table::ALL {
            let compare = async || {
                let (home, member) = (self.work.read_all(0, table).await?, self.work.read_all(1, table).await?);
                let differing = home.iter().chain(&member).find(|row| !home.contains(row) || !member.contains(row));
                differing.map_or(Ok(()), |row| Err(format!("only one cluster has {row:?} in {table:?}").into()))
            };
            self.work.until_mirrored(compare).await;
        }
    }

    async fn restore(&mut self, table: Table) {
        let (work, client) = (self.work, &self.work.clients[self.primary]);
        let (id, entries) = work
            .until(async || {
                Ok((client.generations(table.name()).await?.current.id, client.export_catalog(None).await?.entries))
            })
            .await;
        let mut entry = entries.into_iter().find(|entry| entry.group == Some(id)).expect("it is in the catalog");
        // Only the home cluster restores definitions.
        if let (Definition::Group(group), Table::Items, 0) = (&mut entry.definition, table, self.primary) {
            group.features.rotate_left(work.rng.below(2) as usize);
        }
        let input = Fill::new(Cause::Restore, work.rng.bits(), 0);
        let staged = work.until(async || Ok(client.stage(&entry, input).await?)).await;
        let number = work.ledger(table).borrow_mut().stage();
        self.pause().await;
        let fill = async || {
            match table {
                Table::Items => write(&client.group_of(staged.clone()), &table.initial_rows(number)).await?,
                Table::Events => {
                    for rows in &self.backup {
                        client.restore_rows(&staged, rows).await?;
                    }
                }
            }
            Ok(client.seal(&staged).await?.position)
        };
        let mut activation = Activation::default();
        activation.generations.push((staged.id, Some(work.until(fill).await)));
        self.switch(table, GenerationCommand::Switch(activation), (staged.id, number)).await;
    }

    async fn switch(&mut self, table: Table, command: GenerationCommand, (id, number): (FeatureGroupId, usize)) {
        let (client, ledger) = (&self.work.clients[self.primary], self.work.ledger(table));
        ledger.borrow_mut().begin_switch();
        let switch = async || {
            if client.generations(table.name()).await?.current.id != id {
                client.change_generation(&command).await?;
            }
            let previous = client.generations(table.name()).await?.previous.ok_or("there is no previous generation")?;
            client.fence_generation(table.name(), previous.id).await?;
            Ok(previous.id)
        };
        self.previous[table as usize] = Some((self.work.until(switch).await, ledger.borrow().current));
        ledger.borrow_mut().end_switch(number);
    }

    async fn promote(&mut self) {
        (self.primary, self.previous) = (1 - self.primary, [None; 2]);
        let ([home, member], to) = (&self.work.clients, NAMES[self.primary]);
        let promote = async || {
            if home.federation().await?.primary("shop") != to {
                home.federate(&FederationCommand::Promote(("shop".into(), to.into()))).await?;
            } else if member.federation().await?.primary("shop") == to {
                return Ok(());
            }
            let target = self.work.clients[self.primary].federation().await?;
            Err(format!("the move to {to} has not ended: {:?}, {:?}", target.mirrors, target.members).into())
        };
        self.work.until(promote).await;
    }

    async fn pause(&self) {
        stoa_env::sleep(self.work.rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

async fn describe(client: &SimClient, name: &str) -> Fallible<ClusterInfo> {
    let contact = client.federation().await?.contact;
    Ok(ClusterInfo { name: name.to_owned(), id: client.map().cluster, seeds: Vec::new(), contact })
}
