//! The thread that reads one source.
//!
//! Every interruption is handled the same way, whether it is a rebalance, a pause or an outage: stop fetching, keep
//! polling to stay in the consumer group, and later fetch again from the checkpoints. Nothing is buffered meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use stoa_protocol::source_status::Checkpoint;

use crate::checkpoints::Checkpoints;
use crate::cluster::Cluster;
use crate::kafka::is_connection_error;
use crate::offsets::{MustStop, Offsets, Topic, offsets_of, recreated, resume_offset};
use crate::round::Round;
use crate::run::Run;

/// How long a round waits for more records after its first one. It trades freshness for fewer, larger writes.
const LINGER: Duration = Duration::from_millis(10);
const IDLE_POLL: Duration = Duration::from_millis(100);
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// Joining a consumer group can take a session timeout. Longer than this is reported as a problem.
const JOIN_MAX: Duration = Duration::from_secs(60);
const DEAD_LETTER_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub struct Reader<'a> {
    run: &'a Run,
    cluster: &'a Cluster,
    topic: Topic<'a>,
    checkpoints: Checkpoints<'a>,
    round: Round,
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
        topic: Topic<'a>,
        checkpoints: Checkpoints<'a>,
        round: Round,
    ) -> Self {
        Self {
            run,
            cluster,
            topic,
            checkpoints,
            round,
            joining_since: Some(Instant::now()),
            unloaded: Vec::new(),
            ends_at_start: None,
            topic_replaced: false,
            failed_at: Offsets::new(),
            retry_at: Instant::now(),
            retry_delay: RETRY_MIN,
            dead_letters_logged: None,
        }
    }

    /// Polls the consumer, and reads one round if it can.
    pub fn step(&mut self) {
        self.prepare().unwrap_or_else(|error| self.fail(&error));
        let polled = if self.ends_at_start.is_some() { self.read_round() } else { self.poll_without_fetching() };
        polled.unwrap_or_else(|error| self.fail(&error));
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
            self.joining_since = assignment.is_none().then(Instant::now);
            (self.unloaded, self.ends_at_start, self.retry_at) = (assignment.unwrap_or_default(), None, Instant::now());
        }
        let is_active = self.run.is_active.load(Ordering::Relaxed) && self.run.progress().must_stop.is_none();
        if self.topic_replaced || !is_active {
            self.stop_fetching();
        }
        if self.ends_at_start.is_some() || Instant::now() < self.retry_at {
            return Ok(());
        }
        self.checkpoints.store_start()?;
        if !self.unloaded.is_empty() {
            let Some(loaded) = self.checkpoints.load(&self.unloaded, is_active)? else {
                self.retry_at = Instant::now() + RETRY_MAX;
                return Ok(());
            };
            self.run.progress().partitions = loaded;
            tracing::info!("assigned partitions {:?} of topic {}", std::mem::take(&mut self.unloaded), self.topic.name);
        }
        if is_active && self.joining_since.is_none() { self.start_fetching() } else { Ok(()) }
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
        if self.joining_since.is_some_and(|since| since.elapsed() > JOIN_MAX) {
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
        let checkpoints = &mut self.round.checkpoints;
        *checkpoints = self.run.progress().checkpoints().map(|checkpoint| (checkpoint.partition, checkpoint)).collect();
        if std::mem::take(&mut self.topic_replaced) && checkpoints.values().any(|checkpoint| checkpoint.next_offset > 0)
        {
            bail!(recreated(self.topic.name, "it has a new ID"));
        }
        if checkpoints.is_empty() {
            self.run.progress().stalled = None;
            return Ok(());
        }
        let retained = self.topic.ranges(&Vec::from_iter(checkpoints.keys().copied()))?;
        let resume = |(partition, range): (&i32, _)| {
            Ok((*partition, resume_offset(self.topic.name, &checkpoints[partition], range)?))
        };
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
            let name = self.run.source.status.definition.full_name();
            tracing::warn!("some records are unusable; `stoa source dead-letters {name}` lists them");
            self.dead_letters_logged = Some(Instant::now());
        }
        let mut progress = self.run.progress();
        progress.counts.add(&self.round.decoder.take_counts());
        progress.schema_id = self.round.schema_id().or(progress.schema_id);
        for (known, checkpoint) in progress.partitions.values_mut().zip(self.round.checkpoints.values()) {
            known.checkpoint = *checkpoint;
        }
        let drained = collected?;
        for (partition, end) in self.ends_at_start.iter().flatten().filter(|(partition, _)| drained.contains(partition))
        {
            progress.partitions.entry(*partition).and_modify(|known| known.drained_to = *end);
        }
        let has_progressed = had_records || !drained.is_empty();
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
        seen.rebalance.is_some() || seen.topic_replaced
    }

    /// Moves checkpoints over trailing transaction markers and aborted records. The consumer's position counts only
    /// after the end of a partition, because it is reset late when fetching restarts.
    fn skip_to_ends(&mut self, drained: &BTreeSet<i32>) {
        let Some(Ok(positions)) = (!drained.is_empty()).then(|| self.topic.consumer.position()) else { return };
        for (partition, position) in offsets_of(&positions).into_iter().filter(|(id, _)| drained.contains(id)) {
            let advance = |checkpoint: &mut Checkpoint| checkpoint.next_offset = checkpoint.next_offset.max(position);
            self.round.checkpoints.entry(partition).and_modify(advance);
        }
    }
}
