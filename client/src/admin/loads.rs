//! Records [loads](stoa_protocol::loads) in the cluster, and lists them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{BootTime, TaskGroup, Transport};
use stoa_protocol::about::FullName;
use stoa_protocol::added_operations::{ListLoads, RecordLoad, SetTablePosition};
use stoa_protocol::loads::{HEARTBEAT_US, Load, LoadOutcome, Loads, TablePosition};
use stoa_protocol::search::{LineageAnswer, Link};
use tokio::sync::{Mutex, watch};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::older_nodes::{or_empty, rejects_table_state};
use crate::error::AdminError;

const HEARTBEAT: Duration = Duration::from_micros(HEARTBEAT_US);

/// A load that is listed as running. If it is dropped before [`Self::end`], it is soon listed as interrupted.
pub struct RunningLoad<T: Transport> {
    recorder: Arc<Recorder<T>>,
    heartbeat: TaskGroup,
}

struct Recorder<T: Transport> {
    client: Client<T>,
    started: BootTime,
    load: watch::Sender<Load>,
    /// Held during a request, so that a heartbeat cannot overwrite a newer record.
    sending: Mutex<()>,
    is_recorded: AtomicBool,
}

impl<T: Transport> Client<T> {
    /// Records the start of a load. A load must not depend on the metadata group, so this waits for at most 3 s and
    /// ignores errors. The next heartbeat makes up for them.
    pub async fn begin_load(&self, mut load: Load) -> RunningLoad<T> {
        load.id = self.inner.shared.entropy.next_u64();
        let (client, started) = (self.clone(), self.inner.shared.now());
        let (load, sending) = (watch::Sender::new(load), Mutex::default());
        let recorder = Arc::new(Recorder { client, started, load, sending, is_recorded: false.into() });
        _ = recorder.send(HEARTBEAT).await;
        let running = RunningLoad { recorder: recorder.clone(), heartbeat: TaskGroup::default() };
        running.heartbeat.spawn("load heartbeat", async move {
            loop {
                stoa_env::sleep(HEARTBEAT).await;
                _ = recorder.send(HEARTBEAT).await;
            }
        });
        running
    }

    /// The recent loads of a feature group, such as `shop/prices@1`. A cluster before version 16 has none.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller has a role in its project.
    pub async fn loads(&self, group: &str) -> Result<Loads, AdminError> {
        let name = FullName::parse("the name of a feature group", group)?;
        or_empty(self.ask_added::<ListLoads>("load listing", &name, OPEN_DEADLINE).await)
    }

    /// Changes a listed load between finished and rolled back, and invalidates its feature group's table positions.
    /// This is for rollbacks of offline-only feature groups, which the cluster takes no part in.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may write the feature group.
    pub async fn revise_load(&self, mut load: Load, outcome: LoadOutcome) -> Result<(), AdminError> {
        load.outcome = outcome;
        self.ask_added::<RecordLoad>("load record", &(load, 0), OPEN_DEADLINE).await.map(drop)
    }

    /// [`Loads::tables`] of a feature group.
    ///
    /// # Errors
    /// As [`Self::loads`].
    pub async fn table_positions(&self, group: &str) -> Result<Vec<TablePosition>, AdminError> {
        Ok(self.loads(group).await?.tables)
    }

    /// Stores how far a Delta table has been loaded. It replaces any position with the same generation and location.
    /// Below cluster version 23, its state is left out.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the generation is current or staged, and the caller may write it.
    pub async fn set_table_position(&self, position: &TablePosition) -> Result<(), AdminError> {
        let mut position = position.clone();
        loop {
            match self.ask_added::<SetTablePosition>("table position update", &position, OPEN_DEADLINE).await {
                Err(error) if position.state.is_some() && rejects_table_state(&error) => position.state = None,
                result => return result.map(drop),
            }
        }
    }

    /// The links from Delta tables to the feature groups of a lineage, as far as the caller may see them.
    pub(crate) async fn table_links(&self, lineage: &LineageAnswer) -> Vec<Link> {
        let names = BTreeSet::from_iter(lineage.above.iter().map(|link| &link.from).chain([&lineage.name]));
        let mut calls = Vec::new();
        for group in names.into_iter().filter_map(|name| name.strip_prefix("group ")) {
            calls.push(stoa_env::timeout(crate::admin::records::LINEAGE_DEADLINE, self.tables_of(group)));
        }
        join_all(calls).await.into_iter().filter_map(|links| links.ok()?.ok()).flatten().collect()
    }

    async fn tables_of(&self, group: &str) -> Result<Vec<Link>, AdminError> {
        let loads = self.for_project(group).await?.loads(group).await?;
        let names = loads.current_tables().map(|(table, version)| format!("table {}@v{version}", table.location));
        Ok(names.map(|from| Link { from, to: format!("group {group}") }).collect())
    }
}

impl<T: Transport> RunningLoad<T> {
    /// Changes what is listed for this load. The cluster gets it with the next heartbeat.
    pub fn update(&self, change: impl FnOnce(&mut Load)) {
        self.recorder.load.send_modify(change);
    }

    /// Sends the record without waiting for the next heartbeat.
    ///
    /// # Errors
    /// As [`Self::end`].
    pub async fn save(&self) -> Result<(), AdminError> {
        self.recorder.send(OPEN_DEADLINE).await
    }

    /// Whether the last attempt to send the record has succeeded.
    pub fn is_recorded(&self) -> bool {
        self.recorder.is_recorded.load(Ordering::Relaxed)
    }

    /// Records the outcome.
    ///
    /// # Errors
    /// [`AdminError`], if the metadata group is unavailable or the caller may not write the feature group.
    pub async fn end(&self, outcome: LoadOutcome) -> Result<(), AdminError> {
        self.heartbeat.abort_all();
        self.update(|load| load.outcome = outcome);
        self.save().await
    }
}

impl<T: Transport> std::fmt::Debug for RunningLoad<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RunningLoad").field(&*self.recorder.load.borrow()).finish()
    }
}

impl<T: Transport> Recorder<T> {
    async fn send(&self, deadline: Duration) -> Result<(), AdminError> {
        let _sending = self.sending.lock().await;
        let mut load = self.load.borrow().clone();
        load.sanitize();
        let request = (load, self.client.inner.shared.now().since(self.started).as_micros() as u64);
        let sent = self.client.ask_added::<RecordLoad>("load record", &request, deadline).await.map(drop);
        self.is_recorded.store(sent.is_ok(), Ordering::Relaxed);
        or_empty(sent)
    }
}
