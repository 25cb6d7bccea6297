//! Blocking access to the Stoa cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use stoa_client::{Client, Group};
use stoa_env::{Address, QuicTransport};
use stoa_protocol::source_counts::{CountsReport, SourceDetails};
use stoa_protocol::source_status::{SourceReport, SourceStatus, SourcesAnswer, WorkerReport};
use stoa_protocol::streams::StreamMarks;
use stoa_protocol::{ClusterId, ErrorCode, MapVersion};
use stoa_records::Decoder;
use tokio::runtime::Handle;

use crate::job::ClusterOptions;
use crate::kafka::Kafka;
use crate::schema_history::TopicHistory;
use crate::source::Source;

/// The deadline of each call. It outlasts an election.
pub const DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Cluster {
    client: Client<QuicTransport>,
    pub runtime: Handle,
    started: Instant,
    /// The cluster's time at `started`.
    started_us: Arc<AtomicI64>,
}

impl Cluster {
    pub fn connect(runtime: &Handle, options: &ClusterOptions) -> anyhow::Result<Self> {
        let ClusterOptions { zone, project, .. } = options;
        let has_secret = options.api_key.is_some() || options.token.is_some();
        let load = if has_secret { stoa_client::credentials_or_ca } else { stoa_client::credentials };
        let credentials =
            load(&options.certs, &options.principal).context("reading the certificates (--certs, --principal)")?;
        let seeds = options.seeds.iter().map(|seed| seed.parse::<Address>()).collect::<Result<_, _>>()?;
        let client = match (&options.api_key, &options.token) {
            (Some(key), _) => runtime.block_on(Client::connect_with_key(seeds, zone, project, credentials, key)),
            (None, Some(token)) if credentials.identity().is_anonymous() => {
                runtime.block_on(Client::connect_with_token(seeds, zone, project, credentials, token))
            }
            (None, _) => runtime.block_on(Client::connect_to(seeds, zone, project, credentials)),
        };
        let client = client.with_context(|| format!("connecting to {} (--seeds)", options.seeds.join(", ")))?;
        options.token.iter().for_each(|token| client.set_token(token));
        Ok(Self { client, runtime: runtime.clone(), started: Instant::now(), started_us: Arc::default() })
    }

    /// The cluster of the federation that runs a source.
    pub fn for_source(self, name: &str) -> anyhow::Result<Self> {
        Ok(Self { client: self.runtime.block_on(self.client.for_project(name))?, ..self })
    }

    /// Makes all calls fail once every node has restarted, which may have rolled back rows and checkpoints.
    pub fn enter_timeline(&mut self) {
        self.client = self.client.in_current_timeline();
    }

    pub fn has_left_timeline(&self) -> bool {
        self.client.is_outdated()
    }

    pub fn client(&self) -> &Client<QuicTransport> {
        &self.client
    }

    pub fn id(&self) -> ClusterId {
        self.client.map().cluster
    }

    /// The cluster's time, valid after the first call to [`Self::sources`]. A wrong local clock must not turn good
    /// records into dead letters.
    pub fn now_us(&self) -> i64 {
        self.started_us.load(Ordering::Relaxed) + self.started.elapsed().as_micros() as i64
    }

    fn set_time(&self, now_us: i64) {
        self.started_us.store(now_us - self.started.elapsed().as_micros() as i64, Ordering::Relaxed);
    }

    pub fn sources(&self, name: Option<&str>) -> anyhow::Result<SourcesAnswer> {
        Ok(self.source_details(name)?.answer)
    }

    pub fn source_details(&self, name: Option<&str>) -> anyhow::Result<SourceDetails> {
        let details = self.runtime.block_on(self.client.source_details(name, DEADLINE))?;
        self.set_time(details.answer.now_us);
        Ok(details)
    }

    /// A source that the caller may run, with its options and its feature group.
    pub fn open_source(&self, name: &str) -> anyhow::Result<Source> {
        let mut details = self.source_details(Some(name))?;
        let status = runnable(details.answer.sources.pop().with_context(|| format!("there is no source {name}"))?)?;
        Ok(Source { extensions: details.extensions(&status), group: self.group(&status)?, status })
    }

    pub fn source(&self, name: &str) -> anyhow::Result<SourceStatus> {
        self.sources(Some(name))?.sources.pop().with_context(|| format!("there is no source {name}"))
    }

    /// A source that the caller may run.
    pub fn runnable_source(&self, name: &str) -> anyhow::Result<SourceStatus> {
        runnable(self.source(name)?)
    }

    /// Stores reports, and returns the version of the cluster metadata.
    pub fn report(&self, worker: &str, sources: Vec<SourceReport>) -> anyhow::Result<MapVersion> {
        self.report_counts(worker, sources, &[])
    }

    /// The same with increments of the sources' counters.
    pub fn report_counts(
        &self,
        worker: &str,
        sources: Vec<SourceReport>,
        counts: &[CountsReport],
    ) -> anyhow::Result<MapVersion> {
        let report = WorkerReport { worker: worker.to_owned(), sources };
        let answer = self.runtime.block_on(self.client.report_source_counts(&report, counts, DEADLINE))?;
        self.set_time(answer.now_us);
        Ok(answer.version)
    }

    /// Fails if the source has been changed or rewound.
    pub fn check_current(&self, source: &Source) -> anyhow::Result<()> {
        let details = self.source_details(Some(&source.definition().full_name()))?;
        let is_current =
            details.answer.sources.iter().any(|status| source.matches(status, &details.extensions(status)));
        ensure!(is_current, "the source has just been changed");
        let has_same_checks = source.group.checker().is_empty() || source.has_checks_of(&self.group(&source.status)?);
        ensure!(has_same_checks, "the feature group's checks have just been changed");
        Ok(())
    }

    /// What a source's feature group has counted, or `None` if a node is too old to know the request.
    pub fn stream_marks(&self, source: &Source) -> anyhow::Result<Option<StreamMarks>> {
        match self.runtime.block_on(source.group.stream_marks()) {
            Err(error) if error.code() == Some(ErrorCode::BadRequest) => Ok(None),
            marks => marks
                .map(Some)
                .with_context(|| format!("cannot read the offsets that {} has counted", source.definition().group)),
        }
    }

    /// The feature group that a source writes.
    pub fn group(&self, source: &SourceStatus) -> anyhow::Result<Group<QuicTransport>> {
        let name = source.definition.group.to_string();
        let group = self.runtime.block_on(self.client.group(&name))?;
        if group.definition().id != source.group {
            bail!("feature group {name} has just been replaced");
        }
        Ok(group)
    }
}

fn runnable(source: SourceStatus) -> anyhow::Result<SourceStatus> {
    let (name, group) = (source.definition.full_name(), &source.definition.group);
    ensure!(
        source.may_run,
        "running source {name} requires permission to write {group}, and a worker that supports its options"
    );
    Ok(source)
}

/// The decoder of a source.
pub fn decoder(cluster: &Cluster, kafka: &Kafka, source: &Source) -> anyhow::Result<Decoder> {
    let new = || {
        Decoder::new(source.definition(), &source.extensions, source.group.definition(), kafka.registry.clone())
            .map_err(|error| anyhow!("invalid source definition: {error}"))
    };
    let history = TopicHistory {
        cluster: cluster.clone(),
        kafka: kafka.clone(),
        source: source.definition().clone(),
        decoder: new()?,
    };
    Ok(new()?.with_history(history))
}
