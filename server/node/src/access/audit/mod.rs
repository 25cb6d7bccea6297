//! The audit log: hash chains of changes, denied requests and, if a project enables it, reads, on this node's disk.
//!
//! ```text
//! audit/changes/<first record number>-<seconds>.jsonl    one JSON object per line, up to about FILE_BYTES_MAX
//! audit/reads/…                                          the same for reads and denied requests
//! {"hash":"…","chain":"changes","node":1,"number":7,"prev":"…","time":"…","what":"change","who":"anna", …}
//! ```
//!
//! `hash` is the SHA-256 of the line without it, and `prev` is the hash of the previous record. Removing or changing a
//! record therefore requires changing all later ones. A change is recorded durably before it is proposed, and a second
//! record follows if it fails. Records are deleted by age and total size. Each chain has its own limit, so reads never
//! displace changes.

pub(crate) mod bulk;
pub(crate) mod copies;
pub(crate) mod retention;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use stoa_catalog::{Catalog, Principal, write_definition, write_extensions};
use stoa_env::{BoxedDisk, BoxedFile, Disk, DiskFile};
use stoa_protocol::about::{About, DefinitionId};
use stoa_protocol::access::{AuditAnswer, AuditChain, AuditRequest};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::history::HistorySetting;
use stoa_protocol::text::timestamp;
use stoa_protocol::{ErrorBody, ErrorCode};

use self::copies::Progress;
use super::Access;
use crate::access::gate::cache::Admitted;
use crate::context::{lock, remove_if_exists};

pub use self::copies::{COPIED, COPIES, LOST, NOT_COPIED};
pub use crate::context::options::AuditOptions;

/// The name of each chain, in records and as a directory.
const CHAINS: [(AuditChain, &str); 2] = [(AuditChain::Changes, "changes"), (AuditChain::Reads, "reads")];

const FILE_BYTES_MAX: u64 = 4 << 20;
/// The size limit of one response.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The most records of reads and denials that wait to be written. Further ones are only counted.
const PENDING_MAX: usize = 10_000;
/// How often pending records are written.
const WRITE_EVERY: Duration = Duration::from_millis(500);
/// The size limits of one definition's text, and of all texts in a record. A longer text is truncated, and further
/// definitions are only counted.
const TEXT_BYTES_MAX: usize = 16 << 10;
const TEXTS_BYTES_MAX: usize = 512 << 10;
/// The size limit of a record. JSON escaping can turn one byte into six.
const RECORD_BYTES_MAX: usize = 7 * TEXTS_BYTES_MAX;
/// A caller that is denied continuously must not displace the records of others.
const DENIALS_PER_SECOND_MAX: u64 = 250;

/// The offset of the hash in a line.
const HASH_AT: usize = r#"{"hash":""#.len();

/// A file of records.
#[derive(Debug, Clone)]
struct Segment {
    path: PathBuf,
    /// The number of its first record.
    first: u64,
    /// When the file was created, in seconds since 1970.
    started_s: i64,
    bytes: u64,
}

impl Segment {
    fn parse(path: PathBuf) -> Option<Self> {
        let (first, started_s) = path.file_stem()?.to_str()?.split_once('-')?;
        Some(Self { first: first.parse().ok()?, started_s: started_s.parse().ok()?, bytes: 0, path })
    }
}

/// Appends records to one chain.
struct ChainWriter {
    dir: PathBuf,
    segments: VecDeque<Segment>,
    file: Option<BoxedFile>,
    /// The number of the next record.
    next: u64,
    /// The hash of the last record.
    last: String,
}

/// The audit log of a node.
#[derive(Default)]
pub(crate) struct Audit {
    chains: [Arc<tokio::sync::Mutex<Option<ChainWriter>>>; CHAINS.len()],
    /// The progress of copying the logs of removed nodes (see `copies.rs`). The lock also guards the copied files.
    copying: tokio::sync::Mutex<Progress>,
    pending: Mutex<Vec<Value>>,
    /// The number of read and denial records that were dropped since the last flush.
    lost: AtomicU64,
    /// The state of the rate limit on denial records.
    refusals: AtomicU64,
}

impl ChainWriter {
    /// Finds the end of a chain. A line that a crash left incomplete is ignored, and a last file without a complete
    /// line is deleted.
    async fn open(disk: &BoxedDisk, dir: &Path) -> std::io::Result<Self> {
        disk.create_dir(dir).await?;
        let names = disk.list(dir).await?;
        let inside = |name: PathBuf| if name.starts_with(dir) { name } else { dir.join(name) };
        let mut segments: Vec<Segment> = names.into_iter().filter_map(|name| Segment::parse(inside(name))).collect();
        segments.sort_by_key(|segment| segment.first);
        for segment in &mut segments {
            segment.bytes = disk.open(&segment.path).await?.len().await?;
        }
        let (mut next, mut last) = (1, String::new());
        while let Some(segment) = segments.last() {
            let bytes = disk.read(&segment.path, usize::try_from(segment.bytes).unwrap_or(usize::MAX)).await?;
            let text = String::from_utf8_lossy(&bytes);
            let complete: Vec<&str> = text.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
            if let Some(line) = complete.last() {
                next = segment.first + complete.len() as u64;
                last = line.get(HASH_AT..HASH_AT + 64).unwrap_or_default().to_owned();
                break;
            }
            disk.remove(&segment.path).await?;
            segments.pop();
        }
        Ok(Self { dir: dir.to_owned(), segments: segments.into(), file: None, next, last })
    }

    async fn append_record(
        &mut self,
        disk: &BoxedDisk,
        options: AuditOptions,
        now_us: i64,
        mut record: Value,
    ) -> std::io::Result<()> {
        record["number"] = self.next.into();
        record["prev"] = self.last.clone().into();
        let (line, hash) = hash_record(&stoa_protocol::escape::line(&record.to_string()));
        let is_full = self.segments.back().is_some_and(|segment| segment.bytes >= FILE_BYTES_MAX);
        if self.file.is_none() || is_full {
            let started_s = now_us.div_euclid(1_000_000);
            if let Some(full) = self.file.as_mut() {
                full.sync().await?;
            }
            let path = self.dir.join(format!("{:016}-{started_s}.jsonl", self.next));
            // An existing file of that name has no complete record. Otherwise the next record would have a higher
            // number.
            remove_if_exists(disk, &path).await?;
            self.segments.retain(|segment| segment.path != path);
            let file = disk.create(&path).await?;
            disk.sync_dir(&self.dir).await?;
            // Set both only after the steps that can fail, so that a file is written only once its name is durable.
            self.file = Some(file);
            self.segments.push_back(Segment { path, first: self.next, started_s, bytes: 0 });
            self.prune(disk, options, started_s).await?;
        }
        let file = self.file.as_mut().expect("it was opened above");
        let bytes = line.len() as u64;
        if let Err(error) = file.append(line.into_bytes().into()).await {
            // The end of the file is now unknown, so the next record starts a new file.
            self.file = None;
            return Err(error);
        }
        self.segments.back_mut().expect("it was opened above").bytes += bytes;
        (self.next, self.last) = (self.next + 1, hash);
        Ok(())
    }

    /// Deletes the oldest files until the chain is within its age and size limits.
    async fn prune(&mut self, disk: &BoxedDisk, options: AuditOptions, now: i64) -> std::io::Result<()> {
        loop {
            let bytes: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
            let ends = self.segments.get(1).map_or(i64::MAX, |next| next.started_s);
            let is_old = now.saturating_sub(ends) > i64::try_from(options.keep.as_secs()).unwrap_or(i64::MAX);
            if self.segments.len() < 2 || !(is_old || bytes > options.bytes_max) {
                return Ok(());
            }
            let oldest = self.segments.pop_front().expect("there are two");
            disk.remove(&oldest.path).await?;
        }
    }
}

/// Returns the line for a record, and its hash.
fn hash_record(record: &str) -> (String, String) {
    let hash: String = digest(&SHA256, record.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    (format!("{{\"hash\":\"{hash}\",{}\n", &record[1..]), hash)
}

/// Parses a line of the audit log. Returns the record, its hash, and whether the hash is correct.
pub fn check_line(line: &str) -> Option<(Value, String, bool)> {
    let hash = line.get(HASH_AT..HASH_AT + 64)?;
    let record = format!("{{{}", line.get(HASH_AT + 64 + r#"","#.len()..)?.trim_end());
    let is_intact = hash_record(&record).1 == hash;
    Some((serde_json::from_str(&record).ok()?, hash.to_owned(), is_intact))
}

impl Access {
    fn record(&self, who: &dyn std::fmt::Display, what: &str, details: Value) -> Value {
        let mut record = json!({
            "node": self.ctx.info.id.0, "time": timestamp(self.ctx.wall_us()), "who": who.to_string(), "what": what,
        });
        if let (Value::Object(record), Value::Object(details)) = (&mut record, details) {
            record.extend(details);
        }
        record
    }

    /// Records an operation before it is performed. Returns the record's number, for [`Self::audit_outcome`].
    ///
    /// # Errors
    /// [`ErrorCode::DiskFull`] if the record cannot be written. The operation must then not be performed.
    pub(crate) async fn audit(&self, who: &Principal, what: &str, details: Value) -> Result<u64, ErrorBody> {
        let record = self.record(who, what, details);
        self.write_audit(AuditChain::Changes, vec![record], true).await.map_err(|error| {
            let message = format!("cannot record the operation in the audit log: {error}");
            ErrorBody::new(ErrorCode::DiskFull, message)
        })
    }

    /// Records an operation, performs it, and records it again if it has failed.
    pub(crate) async fn audited<V>(
        &self,
        who: &Principal,
        what: &str,
        details: Value,
        operation: impl Future<Output = Result<V, ErrorBody>>,
    ) -> Result<V, ErrorBody> {
        let number = self.audit(who, what, details).await?;
        let outcome = operation.await;
        self.audit_outcome(who, number, &outcome).await;
        outcome
    }

    /// Records that an audited operation has failed, or that its outcome is unknown.
    pub(crate) async fn audit_outcome<V>(&self, who: &Principal, number: u64, outcome: &Result<V, ErrorBody>) {
        let Err(error) = outcome else { return };
        let what = if error.code == ErrorCode::OutcomeUnknown { "may be done" } else { "not done" };
        let record = self.record(who, what, json!({"of": number, "why": error.message}));
        if let Err(error) = self.write_audit(AuditChain::Changes, vec![record], false).await {
            tracing::error!(%error, "cannot record a failed change in the audit log");
        }
    }

    /// Queues a record of a denied request.
    pub(crate) fn audit_refusal(&self, who: &str, what: &str, why: &str) {
        // The counter packs the current second, and the number of denials in it into the low byte.
        let now = Duration::from_nanos(self.ctx.now().0).as_secs();
        let before = self.audit.refusals.load(Ordering::Relaxed);
        let count = if before >> 8 == now & (u64::MAX >> 8) { (before & 0xff).min(0xfe) + 1 } else { 1 };
        self.audit.refusals.store(now << 8 | count, Ordering::Relaxed);
        if count <= DENIALS_PER_SECOND_MAX {
            self.enqueue_record(self.record(&who, "refused", json!({"request": what, "why": why})));
        } else {
            self.audit.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues a record of a read, if the audit settings of the projects select it.
    pub(crate) fn audit_read(&self, admitted: &Admitted, keys: usize) {
        if let Some((who, mut details)) = admitted.record() {
            details["keys"] = keys.into();
            self.record_read(who, details);
        }
    }

    /// Queues a record of a read.
    pub(crate) fn record_read(&self, who: &Principal, details: Value) {
        self.enqueue_record(self.record(who, "read", details));
    }

    fn enqueue_record(&self, record: Value) {
        let mut pending = lock(&self.audit.pending);
        match pending.len() < PENDING_MAX {
            true => pending.push(record),
            false => _ = self.audit.lost.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Appends records to a chain, and returns the number of the last one.
    async fn write_audit(&self, chain: AuditChain, records: Vec<Value>, sync: bool) -> std::io::Result<u64> {
        let (at, name) = (chain as usize, CHAINS[chain as usize].1);
        let mut writer = self.audit.chains[at].clone().lock_owned().await;
        let (disk, now_us) = (self.ctx.env.disk.clone(), self.ctx.wall_us());
        let AuditOptions { keep, bytes_max } = self.ctx.options.audit;
        let options = AuditOptions { keep, bytes_max: bytes_max / CHAINS.len() as u64 };
        // The request may be cancelled, and half an append would break the hash chain.
        let append = stoa_env::spawn("append to the audit log", async move {
            if writer.is_none() {
                *writer = Some(ChainWriter::open(&disk, &Path::new("audit").join(name)).await?);
            }
            let writer = writer.as_mut().expect("it was opened above");
            for mut record in records {
                record["chain"] = name.into();
                writer.append_record(&disk, options, now_us, record).await?;
            }
            if let Some(file) = writer.file.as_mut().filter(|_| sync) {
                file.sync().await?;
            }
            Ok(writer.next - 1)
        });
        append.await.ok().flatten().unwrap_or_else(|| Err(std::io::Error::other("the append was interrupted")))
    }

    /// Writes the queued records of reads and denials.
    async fn flush_pending(&self) {
        let mut all = std::mem::take(&mut *lock(&self.audit.pending));
        let lost = self.audit.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            all.push(self.record(&"the node", "not recorded", json!({"records": lost})));
        }
        if all.is_empty() {
            return;
        }
        if let Err(error) = self.write_audit(AuditChain::Reads, all, false).await {
            tracing::error!(%error, "cannot record reads and denied requests in the audit log");
        }
    }

    /// Returns one page of records, starting at the requested number.
    pub(crate) async fn read_audit(&self, request: &AuditRequest) -> Result<AuditAnswer, ErrorBody> {
        self.flush_pending().await;
        let failed =
            |error: std::io::Error| ErrorBody::new(ErrorCode::NotReady, format!("cannot read the audit log: {error}"));
        if COPIES.contains(&request.from) {
            return Box::pin(self.read_audit_copy(request)).await.map_err(failed);
        }
        self.write_audit(request.chain, Vec::new(), false).await.map_err(failed)?;
        let segments = {
            let writer = self.audit.chains[request.chain as usize].lock().await;
            writer.as_ref().map(|writer| writer.segments.clone()).unwrap_or_default()
        };
        let at = segments.iter().rposition(|segment| segment.first <= request.from).unwrap_or(0);
        let Some(segment) = segments.get(at) else {
            return Ok(AuditAnswer { lines: Vec::new(), next: request.from, more: false });
        };
        let read = self.ctx.env.disk.read(&segment.path, FILE_BYTES_MAX as usize + 2 * RECORD_BYTES_MAX);
        let bytes = read.await.map_err(failed)?;
        let (mut lines, mut next) = (Vec::new(), segment.first);
        for line in bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            if next >= request.from {
                if !lines.is_empty() && lines.len() + line.len() > RESPONSE_BYTES_MAX {
                    return Ok(AuditAnswer { lines, next, more: true });
                }
                lines.extend_from_slice(line);
            }
            next += 1;
        }
        let next = next.max(segments.get(at + 1).map_or(next, |segment| segment.first));
        Ok(AuditAnswer { lines, next, more: at + 1 < segments.len() })
    }
}

/// Describes the documents that would change, with their text before and after. Returns `None` if none would.
pub(crate) fn describe_changes<'a>(
    catalog: &Catalog,
    definitions: impl IntoIterator<Item = &'a Definition>,
    extensions: &ExtensionMap,
    dropped: &[DefinitionId],
) -> Option<Value> {
    // A definition and its annotations form one document.
    let mut after: BTreeMap<DefinitionId, (Option<&Definition>, Option<About>)> = BTreeMap::new();
    for definition in definitions {
        match definition {
            Definition::About(about) => {
                let about_of = about.over(catalog.about(&about.subject));
                after.entry(DefinitionId::Of(about.subject.clone())).or_default().1 = Some(about_of);
            }
            Definition::History(history)
                if history.setting == HistorySetting::Off && catalog.definition(&definition.id()).is_none() => {}
            _ => after.entry(definition.id()).or_default().0 = Some(definition),
        }
    }
    let about_of = |id: &DefinitionId| match id {
        DefinitionId::Of(subject) => catalog.about(subject),
        _ => None,
    };
    let options = |id: &DefinitionId, replaced: &ExtensionMap| {
        let DefinitionId::Of(subject) = id else { return String::new() };
        replaced.get(subject).or(catalog.extensions(subject)).map(write_extensions).unwrap_or_default()
    };
    let before = |id: &DefinitionId| {
        Some(write_definition(&catalog.definition(id)?, about_of(id)) + &options(id, &ExtensionMap::new()))
    };
    let changed = after.iter().filter_map(|(id, (definition, about))| {
        let known = catalog.definition(id);
        let definition = definition.cloned().or(known)?;
        let text = write_definition(&definition, about.as_ref().or(about_of(id))) + &options(id, extensions);
        let before = before(id);
        (before.as_ref() != Some(&text)).then(|| (id.to_string(), before, Some(text)))
    });
    let dropped = dropped.iter().filter_map(|id| Some((id.to_string(), Some(before(id)?), None)));
    let (mut listed, mut bytes, mut omitted) = (Vec::new(), 0, 0);
    for (name, before, after) in changed.chain(dropped) {
        let [before, after] = [before, after].map(|text| text.map(truncate));
        bytes += name.len() + [&before, &after].into_iter().flatten().map(String::len).sum::<usize>();
        match bytes <= TEXTS_BYTES_MAX {
            true => listed.push(json!({"name": name, "before": before, "after": after})),
            false => omitted += 1,
        }
    }
    (!listed.is_empty() || omitted > 0).then(|| json!({"definitions": listed, "more": omitted}))
}

fn truncate(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        let end = (0..=TEXT_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text += "… (cut)";
    }
    text
}

/// Writes the queued records periodically.
pub(crate) async fn write(access: Arc<Access>) {
    loop {
        stoa_env::sleep(WRITE_EVERY).await;
        access.flush_pending().await;
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use stoa_env::RealDisk;

    use super::*;

    async fn lines(disk: &BoxedDisk) -> Vec<String> {
        let mut out = Vec::new();
        let writer: ChainWriter = ChainWriter::open(disk, Path::new("audit")).await.unwrap();
        for segment in &writer.segments {
            let bytes = disk.read(&segment.path, 1 << 30).await.unwrap();
            out.extend(String::from_utf8_lossy(&bytes).lines().map(ToOwned::to_owned));
        }
        out
    }

    /// Cancelling the write at a step leaves the same state as a disk failure at that step.
    #[tokio::test]
    async fn a_cancelled_append_leaves_no_open_file_that_is_not_a_segment() {
        let options = AuditOptions { keep: Duration::from_secs(1_000), bytes_max: FILE_BYTES_MAX };
        for steps in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
            let mut writer: ChainWriter = ChainWriter::open(&disk, Path::new("audit")).await.unwrap();
            let (mut append_record, mut waits) =
                (Box::pin(writer.append_record(&disk, options, 0, json!({}))), 0..steps);
            let step = std::future::poll_fn(|context| match append_record.as_mut().poll(context) {
                Poll::Pending if waits.next().is_some() => Poll::Pending,
                polled => Poll::Ready(polled.is_ready()),
            });
            let is_written = step.await;
            drop(append_record);
            assert!(writer.file.is_none() || writer.segments.len() == 1, "after {steps} steps");
            if is_written {
                break;
            }
        }
    }

    #[tokio::test]
    async fn the_chain_continues_after_a_restart_reveals_tampering_and_respects_its_limits() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        let options = AuditOptions { keep: Duration::from_secs(1_000), bytes_max: 3 * FILE_BYTES_MAX };
        for start in 0..3 {
            let mut writer: ChainWriter = ChainWriter::open(&disk, Path::new("audit")).await.unwrap();
            assert_eq!(writer.next, 1 + start * 4);
            for at in 0..4 {
                writer.append_record(&disk, options, at, json!({"who": format!("anna {at}")})).await.unwrap();
            }
            // The node crashes in the middle of a line, and once in the first line of a file.
            writer.file.unwrap().append((&b"{\"hash\":\"00"[..]).into()).await.unwrap();
            if start == 1 {
                let torn = Path::new("audit").join(format!("{:016}-9.jsonl", writer.next));
                disk.create(&torn).await.unwrap().append((&b"{"[..]).into()).await.unwrap();
            }
        }
        let complete: Vec<String> = lines(&disk).await.into_iter().filter(|line| line.ends_with('}')).collect();
        let mut prev = String::new();
        for (at, line) in complete.iter().enumerate() {
            let (record, hash, is_intact) = check_line(line).unwrap();
            assert!(is_intact && record["number"] == at + 1 && record["prev"] == prev.as_str(), "{line}");
            prev = hash;
        }
        assert_eq!(complete.len(), 12);
        assert!(!check_line(&complete[3].replace("anna", "bert")).unwrap().2);

        let mut writer: ChainWriter = ChainWriter::open(&disk, Path::new("audit")).await.unwrap();
        let long = "x".repeat(1 << 20);
        for at in 0..30 {
            writer.append_record(&disk, options, at * 1_000_000, json!({"who": long})).await.unwrap();
        }
        let bytes: u64 = writer.segments.iter().map(|segment| segment.bytes).sum();
        assert!(bytes <= options.bytes_max + FILE_BYTES_MAX + (1 << 21), "{bytes}");
        writer.segments.back_mut().unwrap().bytes = FILE_BYTES_MAX;
        writer.append_record(&disk, options, 5_000 * 1_000_000, json!({})).await.unwrap();
        assert!(writer.segments.len() <= 2, "what is old is gone: {:?}", writer.segments);
    }
}
