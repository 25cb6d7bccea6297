//! The thread that reads one source.
//!
//! Every interruption is handled the same way, whether it is a rebalance, a pause or an outage: stop fetching, keep
//! polling to stay in the consumer group, and later fetch again from the checkpoints. Nothing is buffered meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset};
use stoa_client::Group;
use stoa_env::QuicTransport;
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::{Checkpoint, ReportKind, SourceReport, SourceStatus};

use crate::batches::Batches;
use crate::cluster::{self, Cluster};
use crate::dead_letters::DeadLetterTopic;
use crate::kafka::{Kafka, is_connection_error};
use crate::offsets::{MustStop, Offsets, Topic, recreated, resume_offset};
use crate::progress::{Partition, Progress};
use crate::round::Round;

/// How long a round waits for more records after its first one. It trades freshness for fewer, larger writes.
const LINGER: Duration = Duration::from_millis(10);
const IDLE_POLL: Duration = Duration::from_millis(100);
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);
const DEAD_LETTER_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// One run of a source, shared with the worker. A change of the definition, schema or epoch starts a new one.
pub struct Run {
    pub source: SourceStatus,
    pub group: Group<QuicTransport>,
    /// Neither paused nor stopped.
    pub is_active: AtomicBool,
    pub must_end: AtomicBool,
    /// The checkpoints are final.
    pub has_ended: AtomicBool,
    pub progress: Mutex<Progress>,
}

impl Run {
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads until `must_end` is set.
    pub fn read(&self, cluster: &Cluster, kafka: &Kafka, worker: &str) -> anyhow::Result<()> {
        let definition = &self.source.definition;
        let decoder = cluster::decoder(kafka, &self.source, &self.group)?;
        let dead_letters = DeadLetterTopic::new(kafka, definition);
        let round = Round::new(definition.clone(), decoder, Batches::new(self.group.clone())?, dead_letters);
        let consumer = kafka.consumer(cluster.id(), definition)?;
        consumer.subscribe(&[&definition.topic])?;
        let topic = Topic { consumer: &consumer, name: &definition.topic };
        let mut reader = Reader {
            run: self,
            cluster,
            topic,
            worker,
            round,
            unloaded: Vec::new(),
            ends_at_start: None,
            failed_at: Offsets::new(),
            retry_at: Instant::now(),
            retry_delay: RETRY_MIN,
            dead_letters_logged: None,
        };
        std::thread::scope(|scope| {
            let (_alive, ended) = std::sync::mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(MONITOR_INTERVAL) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                    self.monitor(cluster, topic);
                    self.commit(topic);
                }
                self.commit(topic);
            });
            while !self.must_end.load(Ordering::Relaxed) {
                reader.step().unwrap_or_else(|error| reader.fail(&error));
            }
            self.has_ended.store(true, Ordering::Release);
        });
        Ok(())
    }

    /// Measures the lag, and notices when Kafka is unreachable.
    fn monitor(&self, cluster: &Cluster, topic: Topic<'_>) {
        let owned = Vec::from_iter(self.progress().partitions.keys().copied());
        let ends = topic.partitions().and_then(|_| topic.offsets(&owned, StartPosition::Latest));
        let mut progress = self.progress();
        progress.unreachable = ends.as_ref().err().map(|error| format!("{error:#}"));
        for (partition, end) in ends.unwrap_or_default() {
            progress.partitions.entry(partition).and_modify(|known| known.observe_end(end, cluster.now_us()));
        }
    }

    /// Copies the checkpoints to Kafka for lag tools. Nothing reads them back, so a failure does not matter.
    fn commit(&self, topic: Topic<'_>) {
        let offsets: Offsets =
            self.progress().partitions.iter().map(|(id, known)| (*id, known.checkpoint.next_offset)).collect();
        let commit = |list| Ok(topic.consumer.commit(&list, CommitMode::Async)?);
        if !offsets.is_empty() && self.progress().unreachable.is_none() {
            _ = topic.offset_list(&offsets).and_then(commit);
        }
    }
}

struct Reader<'a> {
    run: &'a Run,
    cluster: &'a Cluster,
    topic: Topic<'a>,
    worker: &'a str,
    round: Round,
    /// Assigned partitions whose checkpoints have not been loaded yet.
    unloaded: Vec<i32>,
    /// While fetching: the end offsets when it began.
    ends_at_start: Option<Offsets>,
    /// The source is stalled until the checkpoints reach these offsets.
    failed_at: Offsets,
    retry_at: Instant,
    retry_delay: Duration,
    dead_letters_logged: Option<Instant>,
}

impl Reader<'_> {
    fn step(&mut self) -> anyhow::Result<()> {
        let (assignment, topic_replaced) = {
            let mut seen = self.topic.consumer.context().seen();
            (seen.assignment.take(), std::mem::take(&mut seen.topic_replaced))
        };
        if let Some(partitions) = assignment {
            let mut progress = self.run.progress();
            (progress.partitions, progress.stalled) = Default::default();
            self.failed_at.clear();
            (self.unloaded, self.ends_at_start, self.retry_at) = (partitions, None, Instant::now());
        }
        let is_active = self.run.is_active.load(Ordering::Relaxed) && self.run.progress().must_stop.is_none();
        if topic_replaced || !is_active {
            self.stop_fetching();
        }
        if self.ends_at_start.is_none() && Instant::now() >= self.retry_at {
            self.load_checkpoints(is_active)?;
            if is_active && self.unloaded.is_empty() {
                self.start_fetching()?;
            }
        }
        match self.ends_at_start {
            Some(_) => self.read_round(),
            None => self.poll_without_fetching(),
        }
    }

    fn poll_without_fetching(&self) -> anyhow::Result<()> {
        if let Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) = self.topic.consumer.poll(IDLE_POLL) {
            bail!(error);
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

    /// Loads the checkpoints of new partitions. The first worker to run an epoch stores its starting offsets.
    fn load_checkpoints(&mut self, is_active: bool) -> anyhow::Result<()> {
        if self.unloaded.is_empty() {
            return Ok(());
        }
        let name = self.run.source.definition.full_name();
        let mut status = self.cluster.source(&name).context("cannot load the checkpoints")?;
        if status.partitions.is_empty() && is_active && status.epoch == self.run.source.epoch {
            let partitions = self.topic.start(status.start)?;
            let report = SourceReport { epoch: status.epoch, kind: ReportKind::Start, partitions, problem: None };
            self.cluster.report(self.worker, vec![report]).context("cannot store the starting offsets")?;
            status = self.cluster.source(&name).context("cannot load the checkpoints")?;
        }
        if status.partitions.is_empty() || status.epoch != self.run.source.epoch {
            self.retry_at = Instant::now() + MONITOR_INTERVAL;
            return Ok(());
        }
        let existing = self.topic.partitions()?;
        let stored = || status.partitions.iter().map(|stored| stored.progress.checkpoint);
        if let Some(gone) =
            stored().find(|stored| is_active && !existing.contains(&stored.partition) && stored.next_offset > 0)
        {
            bail!(recreated(self.topic.name, &format!("partition {} no longer exists", gone.partition)));
        }
        let ends = self.topic.offsets(&self.unloaded, StartPosition::Latest)?;
        let mut progress = self.run.progress();
        for (partition, end) in ends {
            let stored = status.partitions.iter().find(|stored| stored.progress.checkpoint.partition == partition);
            // A partition that was added later is read from its first offset, whatever the start position.
            let mut loaded = Partition::new(
                stored.map_or(Checkpoint { partition, ..Checkpoint::default() }, |stored| stored.progress.checkpoint),
            );
            loaded.observe_end(
                end,
                stored.map_or(self.cluster.now_us(), |stored| stored.reported_us - stored.progress.delay_us),
            );
            progress.partitions.insert(partition, loaded);
        }
        tracing::info!("assigned partitions {:?} of topic {}", self.unloaded, self.topic.name);
        self.unloaded.clear();
        Ok(())
    }

    fn start_fetching(&mut self) -> anyhow::Result<()> {
        let checkpoints = &mut self.round.checkpoints;
        *checkpoints = self.run.progress().partitions.iter().map(|(id, known)| (*id, known.checkpoint)).collect();
        if checkpoints.is_empty() {
            return Ok(());
        }
        let retained = self.topic.ranges(&Vec::from_iter(checkpoints.keys().copied()))?;
        let resume =
            |(partition, range): (&i32, _)| Ok((*partition, resume_offset(self.topic.name, &checkpoints[partition], range)?));
        self.topic.fetch(&retained.iter().map(resume).collect::<anyhow::Result<_>>()?)?;
        self.ends_at_start = Some(retained.into_iter().map(|(partition, range)| (partition, range.end)).collect());
        Ok(())
    }

    fn read_round(&mut self) -> anyhow::Result<()> {
        let collected = self.collect();
        if let Ok(drained) = &collected {
            self.skip_to_ends(drained);
        }
        let reached: Offsets =
            self.round.checkpoints.iter().map(|(id, checkpoint)| (*id, checkpoint.next_offset)).collect();
        let had_records = !self.round.is_empty();
        let dead_letters = self.round.write(self.cluster).inspect_err(|_| self.failed_at.clone_from(&reached))?;
        if dead_letters > 0 && self.dead_letters_logged.is_none_or(|at| at.elapsed() > DEAD_LETTER_LOG_INTERVAL) {
            let name = self.run.source.definition.full_name();
            tracing::warn!("some records are unusable; `stoa source dead-letters {name}` lists them");
            self.dead_letters_logged = Some(Instant::now());
        }
        let mut progress = self.run.progress();
        progress
            .partitions
            .values_mut()
            .zip(self.round.checkpoints.values())
            .for_each(|(known, new)| known.checkpoint = *new);
        let has_progressed = !collected?.is_empty() || had_records;
        self.failed_at.retain(|partition, offset| reached.get(partition).is_some_and(|reached| reached < offset));
        if has_progressed && self.failed_at.is_empty() {
            (progress.stalled, self.retry_delay) = (None, RETRY_MIN);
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
                // librdkafka counts whole milliseconds, and would spin for the rest.
                self.topic.consumer.poll(left.max(Duration::from_millis(1)))
            });
            if self.is_interrupted() {
                return Ok(BTreeSet::new());
            }
            match polled {
                Some(Ok(message)) => {
                    if self.round.is_empty() {
                        deadline = deadline.min(Instant::now() + LINGER);
                    }
                    let position = (message.partition(), message.offset() + 1);
                    self.round.add(&message, now_us).inspect_err(|error| {
                        self.failed_at.extend((!error.is::<MustStop>()).then_some(position));
                    })?;
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => _ = drained.insert(partition),
                Some(Err(error)) => ensure!(is_connection_error(&error), error),
                None if Instant::now() >= deadline => break,
                None => {}
            }
        }
        Ok(drained)
    }

    fn is_interrupted(&self) -> bool {
        let seen = self.topic.consumer.context().seen();
        seen.assignment.is_some() || seen.topic_replaced
    }

    /// Moves checkpoints over trailing offsets without records: transaction markers, and aborted or compacted records.
    /// The consumer's position counts only after the end of a partition, because it is reset late when fetching restarts.
    fn skip_to_ends(&mut self, drained: &BTreeSet<i32>) {
        let Some(ends) = self.ends_at_start.as_ref().filter(|_| !drained.is_empty()) else { return };
        let Ok(positions) = self.topic.consumer.position() else { return };
        for element in positions.elements().iter().filter(|element| drained.contains(&element.partition())) {
            let position = if let Offset::Offset(offset) = element.offset() { offset } else { 0 };
            if let Some(checkpoint) = self.round.checkpoints.get_mut(&element.partition()) {
                checkpoint.next_offset = checkpoint.next_offset.max(position).max(ends[&element.partition()]);
            }
        }
    }
}
