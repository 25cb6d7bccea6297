//! The `teams` workload grants and revokes read access to a feature group while another principal keeps reading it. The
//! reader also tries to write, which is never allowed. Each change tags the project and the feature group with its
//! number, for `checkers/atomic_changes.rs`.
//!
//! A node authorizes by its own copy of the catalog. A read is therefore checked only if all nodes had the last change
//! when it began and none has restarted since, because a restarted node may have an older copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::{GroupWriter, ReadError, ReadOptions, Rows, ValueStatus, View, WriteRow, WriterOptions};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeRequest, Precondition};
use stoa_protocol::{ErrorClass, ErrorCode, MapVersion, Value};

use super::{CALL_LIMIT, Shared};
use crate::checkers::Violation;
use crate::checkers::atomic_changes::{GROUP, PROJECT};
use crate::cluster::observer::Observer;
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::net::SimTransport;
use crate::rng::Rng;

const CHECKER: &str = "rights in force are kept to";
/// The principal that owns the project.
pub const OWNER: &str = "keeper";
/// The principal that is sometimes allowed to read.
pub const READER: &str = "guest";
/// A key that no other workload writes.
const KEY: i64 = 4_000_000;
const PAUSE_MAX: Duration = Duration::from_millis(60);
/// The interval for retries and for polling the observer.
const POLL: Duration = Duration::from_millis(50);
/// The range of the number of calls between two permission changes.
const CALLS: (u64, u64) = (10, 60);
/// One call in this many is a write.
const WRITES: u64 = 8;

/// The clients of the owner and the reader.
pub struct PermissionsWorkload {
    owner: SimClient,
    reader: SimClient,
    observer: Observer,
    shared: Shared,
    rng: Rng,
    changes: u64,
    /// The fingerprint of the project's last tags. It keeps a delayed change from undoing a newer one.
    fingerprint: u64,
}

/// The reader's handles.
struct Opened {
    view: View<SimTransport>,
    writer: GroupWriter<SimTransport>,
}

impl PermissionsWorkload {
    /// Creates the workload. Its first change defines the project.
    pub fn new(owner: SimClient, reader: SimClient, observer: Observer, shared: Shared, seed: u64) -> Self {
        Self { owner, reader, observer, shared, rng: Rng::new(seed, "teams"), changes: 0, fingerprint: 0 }
    }

    /// Runs until `stop` is set.
    pub async fn work(mut self, stop: Arc<AtomicBool>) {
        let mut opened = None;
        while !stop.load(Ordering::Relaxed) {
            // Start with access, so that the reader can open the view.
            let may_read = opened.is_none() || self.rng.bernoulli_ppm(500_000);
            let Some(version) = self.change(may_read, &stop).await else { return };
            if opened.is_none() {
                opened = self.open(&stop).await;
            }
            let Some(opened) = &opened else { return };
            for _ in 0..CALLS.0 + self.rng.below(CALLS.1 - CALLS.0) {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                match self.rng.below(WRITES) {
                    0 => self.write(&opened.writer).await,
                    _ => self.read(&opened.view, version, may_read).await,
                }
                tokio::time::sleep(self.rng.between(Duration::ZERO, PAUSE_MAX)).await;
            }
        }
    }

    /// Grants or revokes access, retrying until it is acknowledged. Returns the metadata version of the change.
    async fn change(&mut self, may_read: bool, stop: &AtomicBool) -> Option<MapVersion> {
        self.changes += 1;
        let (number, readers) = (self.changes, if may_read { READER } else { "" });
        let text = format!(
            "kind: project\nname: {PROJECT}\ntags: [change_{number}]\naccess: {{owners: [{OWNER}], readers: [{readers}]}}\n---\n\
             kind: feature_group\nproject: {PROJECT}\nname: {GROUP}\nversion: 1\nentity: item\nevent_time: event_time\n\
             tags: [change_{number}]\nfeatures: [{{name: age, type: Int64}}]\n---\nkind: feature_view\nproject: {PROJECT}\n\
             name: {GROUP}\nversion: 1\nentities: [item]\nfeatures: [{{group: {PROJECT}/{GROUP}@1, feature: age}}]\n"
        );
        let definitions = stoa_definitions::parse_definitions("teams", &text).expect("definitions of our own");
        let id = DefinitionId::About(Subject::Project(PROJECT.into()));
        let new_fingerprint = definitions.iter().find(|definition| definition.id() == id).map(Definition::fingerprint);
        let seen = vec![Precondition { id, fingerprint: self.fingerprint }];
        let request = ChangeRequest { definitions, gone: Vec::new(), seen };
        while !stop.load(Ordering::Relaxed) {
            self.shared.trace.note(format_args!("teams: change {number}, {READER} may read: {may_read}"));
            match self.owner.change(&request, CALL_LIMIT).await {
                Ok(answer) => {
                    self.shared.trace.note(format_args!("teams: change {number} is in version {}", answer.version));
                    self.shared.lock().extra.permission_changes += 1;
                    self.fingerprint = new_fingerprint.expect("its tags are said");
                    return Some(answer.version);
                }
                // Access rules are legitimately rejected while nodes with an older release are in the cluster.
                Err(error) if error.class() == ErrorClass::Reject && !super::catalog::is_too_early(&error) => {
                    self.report_violation(format!("the owner's change was refused: {error}"));
                    return None;
                }
                Err(_) => tokio::time::sleep(POLL).await,
            }
        }
        None
    }

    async fn open(&self, stop: &AtomicBool) -> Option<Opened> {
        let name = format!("{PROJECT}/{GROUP}@1");
        while !stop.load(Ordering::Relaxed) {
            if let (Ok(view), Ok(group)) = (self.reader.view(&name).await, self.reader.group(&name).await) {
                let writer = group.writer(&["age"], WriterOptions { session: None, ..WriterOptions::default() });
                return Some(Opened { view, writer: writer.expect("the group has the feature") });
            }
            tokio::time::sleep(POLL).await;
        }
        None
    }

    /// Reads, and checks that the read was allowed exactly if the reader had access.
    async fn read(&self, view: &View<SimTransport>, version: MapVersion, may_read: bool) {
        let before = self.observer.known();
        let mut rows = Rows::new(&["id"]);
        rows.push(&[KEY.into()]).expect("one key column, one value");
        let options = ReadOptions { deadline: CALL_LIMIT, ..ReadOptions::default() };
        let was_allowed = match view.get(&rows, &options).await {
            Ok(answer) if answer.columns().all(|column| column.status(0) == ValueStatus::Unavailable) => return,
            Ok(_) => true,
            Err(ReadError::Rejected { error, .. }) if error.code == ErrorCode::Forbidden => false,
            Err(error) => return self.report_violation(format!("a read that fits was refused: {error}")),
        };
        self.shared.trace.note(format_args!("teams: read {was_allowed}, may {may_read}, {before:?}"));
        let looks = self.observer.known().looks;
        let mut after = self.observer.known();
        while after.looks == looks {
            tokio::time::sleep(POLL).await;
            after = self.observer.known();
        }
        let all_knew = before.version >= Some(version) && after.version.is_some() && after.lives == before.lives;
        if all_knew {
            self.shared.lock().extra.permission_checks += 1;
            if was_allowed != may_read {
                let did = if was_allowed { "read" } else { "was refused" };
                self.report_violation(format!(
                    "{READER} {did}, and all nodes knew of version {version}: may read {may_read}"
                ));
            }
        }
    }

    /// Tries to write, which must fail.
    async fn write(&self, writer: &GroupWriter<SimTransport>) {
        let event_time = WALL_BASE_US + (now() - self.shared.start).as_micros() as i64;
        let row = WriteRow { key: vec![KEY.into()], event_time, sequence: 0, values: Some(vec![Value::Int(1)]) };
        match writer.write_rows(&[row]).await {
            Ok(results) if results.iter().all(|result| result.result.is_err()) => {}
            other => self.report_violation(format!("{READER} may only read, and wrote: {other:?}")),
        }
    }

    fn report_violation(&self, message: String) {
        self.shared.lock().violations.push(Violation { checker: CHECKER, message });
    }
}
