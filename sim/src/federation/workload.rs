//! The writers and readers of a federation. Each reader stays with its cluster, so it reads mirrors too.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stoa_client::{ConfirmBy, Group, ReadLevel, ReadOptions, Rows, ValueStatus, View, WriteRow, WriterOptions};
use stoa_protocol::Value;

use super::Fallible;
use super::model::{CATCHES_UP, Ledger, Row, Table};
use crate::checkers::Violation;
use crate::cluster::world::SimClient;
use crate::environment::clock::WALL_BASE_US;
use crate::environment::net::SimTransport;
use crate::environment::trace::Trace;
use crate::rng::Rng;

pub(super) const CALL_LIMIT: Duration = Duration::from_secs(3);
const WRITE_PAUSE_MAX: Duration = Duration::from_millis(120);
const READ_PAUSE_MAX: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const EVENT_US: i64 = WALL_BASE_US - 86_400_000_000;

/// The state that the clients of a run share.
pub(super) struct Workload {
    /// A client of the home cluster and a client of the member.
    pub clients: [SimClient; 2],
    pub rng: Rng,
    pub trace: Trace,
    pub is_stopped: Cell<bool>,
    pub counts: RefCell<BTreeMap<&'static str, u64>>,
    pub violations: RefCell<Vec<Violation>>,
    /// The violation to report if the run does not finish.
    pub waiting: RefCell<Violation>,
    ledgers: [RefCell<Ledger>; 2],
}

impl Workload {
    pub fn new(clients: [SimClient; 2], seed: u64, trace: Trace) -> Self {
        Self {
            clients,
            rng: Rng::new(seed, "federation workload"),
            trace,
            is_stopped: Cell::default(),
            counts: RefCell::default(),
            violations: RefCell::default(),
            waiting: Violation { checker: super::LIVENESS, message: "a call does not return".into() }.into(),
            ledgers: Table::ALL.map(|_| Ledger::new().into()),
        }
    }

    pub fn ledger(&self, table: Table) -> &RefCell<Ledger> {
        &self.ledgers[table as usize]
    }

    pub fn count(&self, kind: &'static str) {
        *self.counts.borrow_mut().entry(kind).or_default() += 1;
    }

    /// Keeps the first violation of each invariant.
    pub fn report(&self, violation: Violation) {
        self.trace.note(format_args!("broken, {}: {}", violation.checker, violation.message));
        if self.violations.borrow().iter().all(|known| known.checker != violation.checker) {
            self.violations.borrow_mut().push(violation);
        }
    }

    /// Repeats a step until it succeeds. If it never does, its last error is reported.
    pub async fn until<V>(&self, step: impl AsyncFn() -> Fallible<V>) -> V {
        self.repeat(step, |message| Violation { checker: super::LIVENESS, message }).await
    }

    /// Like [`until`](Self::until), but reports a mirror that does not catch up.
    pub async fn until_mirrored(&self, check: impl AsyncFn() -> Fallible<()>) {
        self.repeat(check, |message| Violation { checker: CATCHES_UP, message }).await;
    }

    async fn repeat<V>(&self, step: impl AsyncFn() -> Fallible<V>, to_violation: fn(String) -> Violation) -> V {
        loop {
            match Box::pin(step()).await {
                Ok(value) => return value,
                Err(error) => {
                    self.trace.note(format_args!("waiting: {error}"));
                    self.waiting.replace(to_violation(error.to_string()));
                }
            }
            stoa_env::sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends each write once. The handle is kept until a write fails, so it often names a retired generation.
    pub async fn keep_writing(&self, table: Table) {
        for client in self.clients.iter().cycle().take_while(|_| !self.is_stopped.get()) {
            stoa_env::sleep(WRITE_PAUSE_MAX).await;
            let Ok(group) = client.group(table.name()).await else { continue };
            while !self.is_stopped.get() {
                let Some(number) = self.ledger(table).borrow_mut().start_write() else { return };
                let written = write(&group, &[table.row(number)]).await.map_err(|error| error.to_string());
                self.trace.note(format_args!("write {number} to {table:?}: {written:?}"));
                let Ok(()) = written else { break };
                self.ledger(table).borrow_mut().acknowledge(number);
                self.count("writes");
                stoa_env::sleep(self.rng.between(Duration::ZERO, WRITE_PAUSE_MAX)).await;
            }
        }
    }

    pub async fn keep_reading(&self, cluster: usize) {
        let open = |table: Table| self.clients[cluster].view(table.name());
        let views = self.until(async || Ok([open(Table::Items).await?, open(Table::Events).await?])).await;
        while !self.is_stopped.get() {
            let table = *self.rng.pick(&Table::ALL);
            match read(&views[table as usize], table.keys(0), ReadLevel::default()).await {
                Ok(rows) => _ = self.check(table, &rows),
                Err(error) => {
                    self.trace.note(format_args!("failed read of {table:?} in cluster {cluster}: {error}"));
                    self.count("failed reads");
                }
            }
            stoa_env::sleep(self.rng.between(Duration::ZERO, READ_PAUSE_MAX)).await;
        }
    }

    /// All rows of a feature group in a cluster, by a linearizable read.
    pub async fn read_all(&self, cluster: usize, table: Table) -> Fallible<Vec<Row>> {
        let keys = table.keys(self.ledger(table).borrow().writes);
        let view = self.clients[cluster].view(table.name()).await?;
        read(&view, keys, ReadLevel::Linearizable { by: ConfirmBy::ReadIndex }).await
    }

    /// The writes that a response includes, unless it violates an invariant.
    pub fn check(&self, table: Table, rows: &[Row]) -> Option<BTreeSet<i64>> {
        self.count("reads");
        table.writes_in(rows).map_err(|violation| self.report(violation)).ok()
    }
}

pub(super) async fn write(group: &Group<SimTransport>, rows: &[Row]) -> Fallible<()> {
    let rows = Vec::from_iter(rows.iter().map(|(key, values)| WriteRow {
        key: vec![(*key).into()],
        event_time: EVENT_US,
        sequence: 0,
        values: Some(values.map(Value::Int).into()),
    }));
    let writer = group.writer(&["a", "b"], WriterOptions { deadline: CALL_LIMIT, ..WriterOptions::default() })?;
    Ok(writer.write_rows(&rows).await?.into_iter().try_for_each(|batch| batch.result.map(drop))?)
}

async fn read(view: &View<SimTransport>, keys: std::ops::Range<i64>, level: ReadLevel) -> Fallible<Vec<Row>> {
    let (mut request, mut rows) = (Rows::new(&["id"]), Vec::new());
    keys.clone().try_for_each(|key| request.push(&[key.into()]))?;
    let response = view.get(&request, &ReadOptions { deadline: CALL_LIMIT, level, ..ReadOptions::default() }).await?;
    let [a, b] = ["a", "b"].map(|name| response.column(name).expect("the view has it"));
    for (at, key) in keys.enumerate() {
        match a.status(at) {
            ValueStatus::Unavailable | ValueStatus::Stale => return Err(format!("key {key} is unavailable").into()),
            ValueStatus::NotFound => {}
            _ => rows.push((key, [a.i64(at), b.i64(at)].map(Option::unwrap_or_default))),
        }
    }
    Ok(rows)
}
