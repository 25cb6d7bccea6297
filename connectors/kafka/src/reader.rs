//! The thread that reads one source.
//!
//! Every interruption is handled the same way, whether it is a rebalance, a pause, an outage or a lack of memory: stop
//! fetching, keep polling to stay in the consumer group, and later fetch again. Rows that are queued are still written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use stoa_protocol::source_status::Checkpoint;

use crate::bootstrap::{SILENCE, rebootstrap};
use crate::checkpoints::Checkpoints;
use crate::cluster::Cluster;
use crate::compaction::GapCheck;
use crate::kafka::{Cleanup, Kafka, is_connection_error};
use crate::memory::Share;
use crate::offsets::{MustStop, Offsets, Topic, deleted_unread, offsets_of, recreated, resume_offset};
use crate::pending::Pending;
use crate::round::{QUEUE_POLL, Round};
use crate::run::Run;

/// The time between rounds that are not full. Each costs a log entry in every partition that it has rows for.
const ROUND_INTERVAL: Duration = Duration::from_millis(25);
/// How long a round waits for more records after its first one, at least.
const LINGER: Duration = Duration::from_millis(2);
/// A source with more unread offsets needs a turn to start fetching.
const BACKLOG_OFFSETS: i64 = 500;
/// How long a source with full queues keeps what it has prefetched.
const ROOM_WAIT: Duration = Duration::from_secs(1);
/// How long a source that stops or ends waits for its queued rows.
const FLUSH_WAIT: Duration = Duration::from_secs(4);
const IDLE_POLL: Duration = Duration::from_millis(100);
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// Joining a consumer group can take a session timeout. Longer than this is reported as a problem.
const JOIN_MAX: Duration = Duration::from_secs(60);
const DEAD_LETTER_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct Reader<'a> {
    run: &'a Run,
    cluster: &'a Cluster,
    kafka: &'a Kafka,
    topic: Topic<'a>,
    checkpoints: Checkpoints<'a>,
    round: Round<'a>,
    gaps: Option<GapCheck<'a>>,
    pending: Pending,
    share: Share<'a>,
    submitted_at: Instant,
    /// The partitions whose last event was their end.
    at_end: BTreeSet<i32>,
    /// The offsets of the checkpoints' last records, until those have been fetched again.
    expected: Offsets,
    /// Since when the consumer has been waiting for an assignment.
    joining_since: Option<Instant>,
    /// Assigned partitions whose checkpoints have not been loaded yet.
    unloaded: Vec<i32>,
    /// While fetching: the end offsets when it began.
    ends_at_start: Option<Offsets>,
    /// The topic's ID changed, and the checkpoints have not been checked since.
    topic_replaced: bool,
    /// The source is stalled until the checkpoints reach these offsets.
    failed_at: Offsets,
    retry_at: Instant,
    retry_delay: Duration,
    dead_letters_logged: Option<Instant>,
}

impl<'a> Reader<'a> {
    pub fn new(
        run: &'a Run,
        cluster: &'a Cluster,
        kafka: &'a Kafka,
        topic: Topic<'a>,
        checkpoints: Checkpoints<'a>,
        share: Share<'a>,
    ) -> anyhow::Result<Self> {
        let mut round = Round::new(cluster, kafka, &run.source)?;
        // This replaces the paths of an earlier definition in the status.
        run.progress().counts = round.decoder.take_counts();
        Ok(Self {
            run,
            cluster,
            kafka,
            topic,
            checkpoints,
            round,
            gaps: GapCheck::new(run, cluster, kafka),
            pending: Pending::default(),
            share,
            submitted_at: Instant::now(),
            at_end: BTreeSet::new(),
            expected: Offsets::new(),
            joining_since: Some(Instant::now()),
            unloaded: Vec::new(),
            ends_at_start: None,
            topic_replaced: false,
            failed_at: Offsets::new(),
            retry_at: Instant::now(),
            retry_delay: RETRY_MIN,
            dead_letters_logged: None,
        })
    }

    /// Polls the consumer, and reads one round if it can.
    pub fn step(&mut self) {
        self.prepare().unwrap_or_else(|error| self.fail(&error));
        let polled = if self.ends_at_start.is_some() { self.read_round() } else { self.poll_without_fetching() };
        polled.unwrap_or_else(|error| self.fail(&error));
        self.settle();
        self.share.release_after_turn();
    }

    /// Gives the queued rows some time, so that the checkpoints include them.
    pub fn flush(&mut self) {
        self.round.wait_below(1, FLUSH_WAIT);
        self.settle();
    }

    /// Advances the checkpoints over the rounds that are written. Returns the size of the remaining rows.
    fn settle(&mut self) -> usize {
        let status = self.round.poll();
        let mut progress = self.run.progress();
        self.pending.settle(&status, self.run.source.group.definition(), &mut progress);
        progress.unwritten = progress.unwritten.take().or_else(|| self.round.queues.error());
        drop(progress);
        self.share.set_queued(status.bytes);
        status.bytes
    }

    /// Starts or stops fetching.
    fn prepare(&mut self) -> anyhow::Result<()> {
        let rebalance = {
            let mut seen = self.topic.consumer.context().seen();
            self.topic_replaced |= std::mem::take(&mut seen.topic_replaced);
            seen.rebalance.take()
        };
        if let Some(assignment) = rebalance {
            let mut progress = self.run.progress();
            (progress.partitions, progress.stalled) = Default::default();
            self.failed_at.clear();
            self.pending.clear();
            self.round.queues.clear();
            self.round.seek(Default::default());
            self.share.end_turn();
            self.joining_since = assignment.is_none().then(Instant::now);
            (self.unloaded, self.ends_at_start, self.retry_at) = (assignment.unwrap_or_default(), None, Instant::now());
        }
        let is_active = self.run.is_active.load(Ordering::Relaxed) && self.run.progress().must_stop.is_none();
        let may_fetch = is_active && self.wait_for_room();
        if self.topic_replaced || !may_fetch {
            self.stop_fetching();
            self.share.end_turn();
        }
        if self.ends_at_start.is_some() || Instant::now() < self.retry_at {
            return Ok(());
        }
        self.checkpoints.store_start()?;
        if self.round.copies_table() {
            // A key can have changes in several partitions, and two workers could not order those between them.
            let last = if self.unloaded.contains(&0) {
                self.topic.partitions()?.iter().chain(&self.unloaded).max().copied()
            } else {
                None
            };
            self.unloaded = last.map_or(Vec::new(), |last| (0..=last).collect());
        }
        if !self.unloaded.is_empty() {
            let Some(loaded) = self.checkpoints.load(&self.unloaded, is_active)? else {
                self.retry_at = Instant::now() + RETRY_MAX;
                return Ok(());
            };
            self.round.seek(loaded.iter().map(|(partition, known)| (*partition, known.checkpoint)).collect());
            self.run.progress().partitions = loaded;
            tracing::info!("assigned partitions {:?} of topic {}", std::mem::take(&mut self.unloaded), self.topic.name);
        }
        if may_fetch && self.joining_since.is_none() && !self.share.is_waiting() {
            self.start_fetching()
        } else {
            Ok(())
        }
    }

    /// Records pile up in the consumer meanwhile, so waiting takes a turn.
    fn wait_for_room(&mut self) -> bool {
        let started = Instant::now();
        while !self.share.has_room() {
            if self.ends_at_start.is_none() || started.elapsed() > ROOM_WAIT || !self.share.take_turn() {
                return false;
            }
            let bytes = self.settle();
            self.round.wait_below(bytes.max(1), IDLE_POLL);
            self.settle();
        }
        true
    }

    fn poll_without_fetching(&self) -> anyhow::Result<()> {
        use RDKafkaErrorCode::{GroupAuthorizationFailed, InconsistentGroupProtocol, InvalidSessionTimeout};
        match self.topic.consumer.poll(IDLE_POLL) {
            Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => bail!(error),
            Some(Err(KafkaError::MessageConsumption(
                code @ (GroupAuthorizationFailed | InconsistentGroupProtocol | InvalidSessionTimeout),
            ))) => bail!("cannot join the source's consumer group: {code}"),
            _ => {}
        }
        let waited = self.joining_since.map_or(Duration::ZERO, |since| since.elapsed());
        if waited > SILENCE {
            rebootstrap(self.topic.consumer);
        }
        if waited > JOIN_MAX {
            let problem = || "cannot join the source's consumer group; check its coordinator and permissions".into();
            self.run.progress().stalled.get_or_insert_with(problem);
        }
        Ok(())
    }

    fn stop_fetching(&mut self) {
        if self.ends_at_start.take().is_some()
            && let Err(error) = self.topic.fetch(&Offsets::new())
        {
            tracing::warn!("cannot stop fetching: {error:#}");
        }
    }

    fn fail(&mut self, error: &anyhow::Error) {
        self.stop_fetching();
        self.share.end_turn();
        if error.is::<MustStop>() {
            self.flush();
        }
        let mut progress = self.run.progress();
        match error.is::<MustStop>() {
            true => (progress.must_stop, progress.stalled) = (Some(error.to_string()), None),
            false => progress.stalled = Some(format!("{error:#}")),
        }
        // The consumer is unusable, and the worker starts a new run.
        if matches!(error.downcast_ref(), Some(KafkaError::MessageConsumptionFatal(_))) {
            self.run.must_end.store(true, Ordering::Relaxed);
        }
        self.retry_at = Instant::now() + self.retry_delay;
        self.retry_delay = RETRY_MAX.min(self.retry_delay * 2);
    }

    fn start_fetching(&mut self) -> anyhow::Result<()> {
        let checkpoints = &self.round.checkpoints;
        if std::mem::take(&mut self.topic_replaced) && checkpoints.values().any(|checkpoint| checkpoint.next_offset > 0)
        {
            bail!(recreated(self.topic.name, "it has a new ID"));
        }
        if checkpoints.is_empty() {
            self.run.progress().stalled = None;
            return Ok(());
        }
        let retained = self.topic.ranges(&Vec::from_iter(checkpoints.keys().copied()))?;
        if self.run.source.group.definition().has_aggregates() && self.stop_after_deleted(&retained)? {
            return Ok(());
        }
        let checkpoints = &self.round.checkpoints;
        let resume = |(partition, range): (&i32, _)| {
            Ok((*partition, resume_offset(self.topic.name, &checkpoints[partition], range)?))
        };
        let mut starts: Offsets = retained.iter().map(resume).collect::<anyhow::Result<_>>()?;
        let backlog: i64 =
            retained.iter().map(|(partition, range)| range.end - checkpoints[partition].next_offset).sum();
        if !self.share.take_turn() && backlog > BACKLOG_OFFSETS {
            return Ok(());
        }
        self.topic.fetch(&starts)?;
        starts.retain(|partition, start| *start < checkpoints[partition].next_offset);
        let ends = retained.into_iter().map(|(partition, range)| (partition, range.end)).collect();
        self.round.note_ends(&ends);
        (self.ends_at_start, self.expected, self.at_end) = (Some(ends), starts, BTreeSet::new());
        Ok(())
    }

    /// Returns whether Kafka has deleted unread records. It then stops the source, with its checkpoints after them.
    ///
    /// Aggregates cannot continue with a rewind. It would lose the offsets of the other partitions, and no time tells read
    /// records from unread ones, because producers choose the timestamps.
    fn stop_after_deleted(&mut self, retained: &BTreeMap<i32, Range<i64>>) -> anyhow::Result<bool> {
        let mut checkpoints = self.round.checkpoints.clone();
        let is_deleted = |at: &Checkpoint| retained.get(&at.partition).is_some_and(|kept| at.next_offset < kept.start);
        let Some(first) = checkpoints.values().find(|at| is_deleted(at)) else { return Ok(false) };
        let stop = deleted_unread(self.topic.name, first, &retained[&first.partition], "run `stoa source resume`");
        self.flush();
        // A checkpoint must not pass rows that are still queued.
        ensure!(self.pending.is_empty(), "Kafka has deleted unread records, and earlier rows are not written yet");
        let mut progress = self.run.progress();
        for checkpoint in checkpoints.values_mut().filter(|at| is_deleted(at)) {
            checkpoint.next_offset = retained[&checkpoint.partition].start;
            progress.partitions.entry(checkpoint.partition).and_modify(|known| known.checkpoint = *checkpoint);
        }
        // One report has both, so the records are never skipped without a stop.
        (progress.must_stop, progress.stalled) = (Some(stop.0), None);
        drop(progress);
        self.round.seek(checkpoints);
        Ok(true)
    }

    fn read_round(&mut self) -> anyhow::Result<()> {
        let collected = self.collect().and_then(|drained| self.skip_to_ends(&drained).map(|()| drained));
        let (reached, had_records, was_full) =
            (self.round.next_offsets(), !self.round.is_empty(), self.round.is_full());
        if self.round.has_dead_letters()
            && self.dead_letters_logged.is_none_or(|at| at.elapsed() > DEAD_LETTER_LOG_INTERVAL)
        {
            let name = self.run.source.definition().full_name();
            tracing::warn!("some records are unusable; `stoa source dead-letters {name}` lists them");
            self.dead_letters_logged = Some(Instant::now());
        }
        self.pending.push(self.round.submit().inspect_err(|_| self.failed_at.clone_from(&reached))?);
        if had_records {
            self.submitted_at = Instant::now();
        }
        let mut progress = self.run.progress();
        progress.schema_id = self.round.schema_id().or(progress.schema_id);
        let drained = collected?;
        for (partition, end) in self.ends_at_start.iter().flatten().filter(|(partition, _)| drained.contains(partition))
        {
            progress.partitions.entry(*partition).and_modify(|known| known.empty = reached[partition]..*end);
        }
        let has_progressed = had_records || !drained.is_empty();
        self.failed_at.retain(|partition, offset| reached.get(partition).is_some_and(|reached| reached < offset));
        if has_progressed && self.failed_at.is_empty() {
            (progress.stalled, self.retry_delay) = (None, RETRY_MIN);
        }
        let is_behind =
            progress.partitions.iter().any(|(id, known)| !self.at_end.contains(id) && known.extends_past(reached[id]));
        drop(progress);
        if !(was_full || (is_behind && self.share.has_turn())) {
            self.share.end_turn();
        } else if !self.share.take_turn() {
            self.stop_fetching();
        }
        Ok(())
    }

    /// Fills the round. Returns the partitions whose end it reached.
    fn collect(&mut self) -> anyhow::Result<BTreeSet<i32>> {
        let (now_us, mut drained) = (self.cluster.now_us(), BTreeSet::new());
        let mut deadline = Instant::now() + IDLE_POLL;
        while !self.round.is_full() {
            // A zero timeout while records are queued keeps the clock out of the inner loop.
            let polled = self.topic.consumer.poll(Duration::ZERO).or_else(|| {
                let left = deadline.checked_duration_since(Instant::now()).filter(|_| !self.is_interrupted())?;
                let left = if self.round.queues.is_busy() { left.min(QUEUE_POLL) } else { left };
                // librdkafka counts whole milliseconds, and would spin for the rest.
                self.topic.consumer.poll(left.max(Duration::from_millis(1)))
            });
            if self.is_interrupted() {
                return Ok(BTreeSet::new());
            }
            match polled {
                Some(Ok(message)) => {
                    if self.round.is_empty() {
                        deadline = (Instant::now() + LINGER).max(self.submitted_at + ROUND_INTERVAL);
                    }
                    self.check_first(message.partition(), Some(message.offset()))?;
                    self.at_end.remove(&message.partition());
                    let position = (message.partition(), message.offset() + 1);
                    let checked = self.check_gap(message.partition(), message.offset());
                    checked.and_then(|()| self.round.add(&message, now_us)).inspect_err(|error| {
                        self.failed_at.extend((!error.is::<MustStop>()).then_some(position));
                    })?;
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    self.check_first(partition, None)?;
                    self.at_end.insert(partition);
                    drained.insert(partition);
                }
                Some(Err(error)) => ensure!(is_connection_error(&error), error),
                None if Instant::now() >= deadline => break,
                None => _ = self.round.poll(),
            }
        }
        Ok(drained)
    }

    /// Only compaction removes a record from within a partition. In another topic, its offset can be a transaction marker.
    fn check_first(&mut self, partition: i32, found: Option<i64>) -> anyhow::Result<()> {
        let Some(offset) = self.expected.remove(&partition).filter(|offset| Some(*offset) != found) else {
            return Ok(());
        };
        if matches!(self.cluster.runtime.block_on(self.kafka.cleanup(self.topic.name)), Ok(Cleanup::Delete)) {
            bail!(recreated(self.topic.name, &format!("offset {offset} of partition {partition} holds no record")));
        }
        self.expected.clear();
        Ok(())
    }

    /// Checks the offsets from the checkpoint up to `end`, which hold no record.
    fn check_gap(&mut self, partition: i32, end: i64) -> anyhow::Result<()> {
        match (&mut self.gaps, self.round.checkpoints.get(&partition)) {
            (Some(gaps), Some(checkpoint)) => gaps.check(partition, checkpoint.next_offset..end),
            _ => Ok(()),
        }
    }

    fn is_interrupted(&self) -> bool {
        let seen = self.topic.consumer.context().seen();
        seen.rebalance.is_some() || seen.topic_replaced
    }

    /// Moves checkpoints over trailing transaction markers and aborted records. The consumer's position counts only
    /// after the end of a partition, because it is reset late when fetching restarts.
    fn skip_to_ends(&mut self, drained: &BTreeSet<i32>) -> anyhow::Result<()> {
        if drained.is_empty() {
            return Ok(());
        }
        let positions = self.topic.consumer.position().map(|list| offsets_of(&list)).unwrap_or_default();
        for &partition in drained {
            let position = positions.get(&partition).copied().unwrap_or(0);
            let end = self.ends_at_start.as_ref().and_then(|ends| ends.get(&partition)).copied().unwrap_or(0);
            self.check_gap(partition, position.max(end))?;
            let advance = |checkpoint: &mut Checkpoint| checkpoint.next_offset = checkpoint.next_offset.max(position);
            self.round.checkpoints.entry(partition).and_modify(advance);
        }
        Ok(())
    }
}
